package platform

import (
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestReserveIsNotSparse(t *testing.T) {
	database := filepath.Join(t.TempDir(), "outlog.db")

	require.NoError(t, EnsureReserve(database))

	const blockBytes = 512
	var stat syscall.Stat_t
	require.NoError(t, syscall.Stat(reservePath(database), &stat))
	if FileSystemOf(filepath.Dir(database)).Name == "zfs" {
		t.Skip("ZFS counts a file's blocks only some seconds after it was written")
	}
	require.GreaterOrEqual(t, stat.Blocks*blockBytes, stat.Size)
}
