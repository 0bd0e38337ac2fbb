package reach

import (
	"context"
	"time"

	"outlog/store"
)

// databaseWait is how long a command waits for the database: longer than the service takes to
// interrupt a handler that hangs (platform.AskOwner).
const databaseWait = 15 * time.Second

// OpenTables opens a log's database for a command's changes, whether or not a service is running.
func OpenTables(ctx context.Context, database string) (*store.DB, error) {
	// While a service runs, checkpoints are left to it or to its external checkpointer.
	owner, err := Owner(database)
	return store.Open(ctx, store.Options{Path: database, NoMigrate: true, Readers: 2, CacheMiB: 8,
		ExternalCheckpoint: owner != nil || err != nil, BusyTimeout: databaseWait})
}
