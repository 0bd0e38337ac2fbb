package store_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/store"
)

// The program that should make the checkpoints has stopped.
func TestExternalCheckpointBoundsTheWAL(t *testing.T) {
	const bound = 17 << 20 // 16 MiB of pages, with their headers and the last transaction
	synctest.Test(t, func(t *testing.T) {
		db := openAndRun(t, store.Options{ExternalCheckpoint: true, Synchronous: "NORMAL"})
		for range 2 * bound / blobBytes {
			growWAL(t, db)
			require.Less(t, walBytes(t, db), int64(bound))
		}

		// A single transaction can exceed the bound, and the file shrinks afterwards.
		require.NoError(t, execInUpdate(t, db, `INSERT INTO x VALUES (zeroblob(20000000))`))
		time.Sleep(idleCleanupTime)
		require.Zero(t, walBytes(t, db))
	})
}
