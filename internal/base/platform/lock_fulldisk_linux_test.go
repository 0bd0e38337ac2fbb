package platform_test

import (
	"bytes"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/platform"
	"outlog/internal/dev/testkit"
)

// TestOwnerOnFullDisk: an owner that cannot write its owner file is not taken for its killed
// predecessor.
func TestOwnerOnFullDisk(t *testing.T) {
	dir := t.TempDir()
	testkit.MountTmpfs(t, dir, "size=64k")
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
