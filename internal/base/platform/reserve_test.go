package platform

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestReserve takes room once, and can be given up once.
func TestReserve(t *testing.T) {
	database := filepath.Join(t.TempDir(), "outlog.db")
	require.NoError(t, EnsureReserve(database))
	before, err := os.Stat(reservePath(database))
	require.NoError(t, err)
	require.Positive(t, before.Size())
	require.NoError(t, EnsureReserve(database))
	given, err := ReleaseReserve(database)
	require.NoError(t, err)
	require.True(t, given)
	given, err = ReleaseReserve(database)
	require.NoError(t, err)
	require.False(t, given)
}

func TestReserveLeavesEnoughForImportsToResume(t *testing.T) {
	for total := int64(16 << 20); total < 1<<40; total *= 2 {
		for free := int64(0); free < min(total, 200<<20); free += 1 << 20 {
			disk := Space{Total: total, Free: free}
			if size := reserveSize(disk); size > 0 {
				require.Greater(t, free-size, disk.Headroom()*5/4, "%+v", disk)
			}
		}
		require.Positive(t, reserveSize(Space{Total: total, Free: total / 2}))
	}
}
