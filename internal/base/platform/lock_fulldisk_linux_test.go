package platform_test

import (
	"bytes"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/platform"
)

// TestOwnerOnFullDisk: an owner that cannot write its owner file is not taken for its killed
// predecessor.
func TestOwnerOnFullDisk(t *testing.T) {
	dir := t.TempDir()
	if err := syscall.Mount("tmpfs", dir, "tmpfs", 0, "size=64k"); err != nil {
		t.Skip("full disks are not tested: ", err)
	}
	t.Cleanup(func() { _ = syscall.Unmount(dir, syscall.MNT_DETACH) })
	db := filepath.Join(dir, "outlog.db")
	dead := startOwner(t, db)
	kill(t, dead)
	require.ErrorIs(t, os.WriteFile(filepath.Join(dir, "filler"), bytes.Repeat([]byte{1}, 1<<20), 0o600), syscall.ENOSPC)

	l, err := platform.Own(db)
	require.NoError(t, err, "a full disk keeps no owner from starting")
	defer l.Release()
	owner, held, err := platform.OwnerOf(db)
	require.NoError(t, err)
	require.True(t, held)
	require.Zero(t, owner)
}
