package platform_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/platform"
)

// TestSpaceOf: there is room where the tests run, no more than there is at all.
func TestSpaceOf(t *testing.T) {
	dir := t.TempDir()
	before, err := platform.SpaceOf(dir)
	require.NoError(t, err)
	require.Positive(t, before.Free)
	require.LessOrEqual(t, before.Free, before.Total)
	_, err = platform.SpaceOf(filepath.Join(dir, "no such file"))
	require.ErrorIs(t, err, os.ErrNotExist)
}

// TestResolve: a cycle of links is left for the open call to report.
// platform.TestSymlink and store.TestOpenLink cover other links.
func TestResolve(t *testing.T) {
	for _, to := range []string{"circle", "missing/../circle"} {
		circle := filepath.Join(platform.Resolve(t.TempDir()), "circle")
		if err := os.Symlink(to, circle); err != nil {
			t.Skip(err) // needs a privilege on Windows
		}
		require.Equal(t, circle, platform.Resolve(circle))
	}
}

// TestFileSystemOf: the file system of the tests has a name and can be written, and memory
// is known as such.
func TestFileSystemOf(t *testing.T) {
	require.Zero(t, platform.FileSystemOf(filepath.Join(t.TempDir(), "no such file")))
	if !platform.Linux {
		return
	}
	on := platform.FileSystemOf(t.TempDir())
	require.NotEmpty(t, on.Name)
	require.False(t, on.ReadOnly)
	if _, err := os.Stat("/dev/shm"); err == nil {
		require.Equal(t, platform.FileSystem{Name: "tmpfs", Memory: true}, platform.FileSystemOf("/dev/shm"))
	}
}
