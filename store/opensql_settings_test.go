package store_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/store"
)

func TestPoolHasAReadersCacheAndKeepsItsPragmas(t *testing.T) {
	for _, sharesSyncs := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			db := mustOpen(t, store.Options{ShareSyncs: sharesSyncs})
			defer db.Close()
			pool := db.OpenSQL()
			defer pool.Close()
			_, err := pool.Exec(`PRAGMA foreign_keys = OFF`)
			require.NoError(t, err)

			time.Sleep(time.Hour)

			var foreignKeys, poolCache, readerCache int
			require.NoError(t, pool.QueryRow(`PRAGMA foreign_keys`).Scan(&foreignKeys))
			require.NoError(t, pool.QueryRow(`PRAGMA cache_size`).Scan(&poolCache))
			require.NoError(t, db.Reader().QueryRow(`PRAGMA cache_size`).Scan(&readerCache))
			require.Zero(t, foreignKeys)
			require.Equal(t, readerCache, poolCache)
		})
	}
}
