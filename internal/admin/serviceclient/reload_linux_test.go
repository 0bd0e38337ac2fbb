package serviceclient

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
)

// TestOnlyItsUserAsksForAReload: a request of another user counts for nothing, even in a
// directory that all users can write to.
func TestOnlyItsUserAsksForAReload(t *testing.T) {
	testkit.NeedsRoot(t)
	dir := t.TempDir()
	require.False(t, isReloadRequested(dir))
	require.NoError(t, os.WriteFile(filepath.Join(dir, requestFile), nil, 0o600))
	require.True(t, isReloadRequested(dir))
	require.NoError(t, os.Chown(filepath.Join(dir, requestFile), 4711, 4711))
	require.False(t, isReloadRequested(dir))
}

func TestReloadOnAFullDiskEndsTheWait(t *testing.T) {
	testkit.NeedsRoot(t)
	dir := t.TempDir()
	testkit.MountTmpfs(t, dir, "size=64k")
	require.Error(t, os.WriteFile(filepath.Join(dir, "filler"), make([]byte, 1<<20), 0o600))

	require.Error(t, WriteReloadResult(dir, ReloadResult{}))

	_, err := awaitReloadResult(t.Context(), dir, os.Getpid())
	require.ErrorContains(t, err, "the disk may be full")
}
