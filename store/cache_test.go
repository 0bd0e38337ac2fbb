package store_test

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/platform"
	"outlog/internal/dev/testkit"
	"outlog/store"
)

// residentMiB returns the memory that the process uses, or skips the test.
func residentMiB(t *testing.T) float64 {
	footprint, ok := platform.FootprintOf(os.Getpid())
	if !ok {
		t.Skip("this system does not report the memory of a process")
	}
	return float64(footprint.RSS) / (1 << 20)
}

func TestPageCacheStaysWithinItsLimit(t *testing.T) {
	testkit.OnlyWhole(t)
	if ranInOwnProcess(t) { // The memory that other tests have freed would distort the measurement.
		return
	}

	const cacheMiB, toleranceMiB = 32.0, 8.0
	const create60MBTable = `
		CREATE TABLE large AS WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 60000)
		SELECT i, zeroblob(1000) AS b FROM n`
	db := openWithTable(t, store.Options{CacheMiB: cacheMiB})
	before := residentMiB(t)

	require.NoError(t, execInUpdate(t, db, create60MBTable))

	growth := residentMiB(t) - before
	require.Greater(t, growth, cacheMiB-toleranceMiB, "the cache is used")
	require.Less(t, growth, cacheMiB+toleranceMiB)
}
