package store_test

import (
	"database/sql"
	"errors"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/store"
)

// A new file is not in WAL mode yet, so a reader blocks its first write.
func TestCreationWaitsForAReader(t *testing.T) {
	t.Parallel()
	const readDuration = 200 * time.Millisecond // long enough for Open to meet the lock
	path := tempPath(t)
	require.NoError(t, os.WriteFile(path, nil, 0o600))

	reader, err := sql.Open("sqlite", path)
	require.NoError(t, err)
	defer reader.Close()
	snapshot, err := reader.Begin()
	require.NoError(t, err)
	require.Zero(t, queryValue[int](t, snapshot, "SELECT count(*) FROM sqlite_schema"))
	time.AfterFunc(readDuration, func() { _ = snapshot.Rollback() })

	db := mustOpen(t, store.Options{Path: path, BusyTimeout: testkit.Limit})

	require.Equal(t, 2, queryValue[int](t, db.Reader(), "PRAGMA auto_vacuum"), "INCREMENTAL")
}

// A health check or a start script may poll a service during its first start.
func TestPollingDuringCreationReportsNoDamage(t *testing.T) {
	t.Parallel()
	for range testkit.Sized(5, 40) {
		path := tempPath(t)
		created := make(chan error, 1)
		go func() {
			db, err := store.Open(t.Context(), store.Options{Path: path, BusyTimeout: testkit.Limit})
			if err == nil {
				err = db.Close()
			}
			created <- err
		}()

		var pollErrors []error
		for len(created) == 0 {
			pollErrors = append(pollErrors,
				store.Look(t.Context(), store.Options{Path: path, BusyTimeout: testkit.Limit}))
		}

		require.NoError(t, <-created)
		require.NoError(t, errors.Join(pollErrors...))
	}
}
