package store_test

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/platform"
	"outlog/internal/dev/testkit"
	"outlog/store"
)

// TestPageCacheStaysWithinItsLimit works on a table that is larger than the page cache, and
// measures the memory that the cache has taken.
func TestPageCacheStaysWithinItsLimit(t *testing.T) {
	testkit.OnlyWhole(t)
	const mib = 1 << 20
	resident := func() int64 {
		f, ok := platform.FootprintOf(os.Getpid())
		if !ok {
			t.Skip("this system does not say what a process takes")
		}
		return f.RSS
	}
	db := open(t, store.Options{CacheMiB: 32})
	before := resident()
	require.NoError(t, db.Update(t.Context(), func(tx *store.Tx) error {
		_, err := tx.ExecContext(t.Context(), `CREATE TABLE large AS WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 60000)
			SELECT i, zeroblob(1000) AS b FROM n`)
		return err
	}))
	taken := resident() - before
	require.Greater(t, taken, int64(24*mib), "the cache is used")
	require.Less(t, taken, int64(40*mib))
}
