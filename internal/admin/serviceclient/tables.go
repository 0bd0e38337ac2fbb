package serviceclient

import (
	"context"
	"errors"
	"time"

	"outlog/internal/base/platform"
	"outlog/internal/base/private"
	"outlog/internal/engine/consumerstate"
	"outlog/internal/engine/dispatch"
	"outlog/store"
)

// databaseWait is how long a command waits for the database: longer than the service takes to
// interrupt a handler that hangs (platform.RequestInterrupt).
const databaseWait = 15 * time.Second

// OpenTables opens a log's database for a command's changes, whether or not a service is running. It first
// stores the successes that a killed service has left in its tail files.
func OpenTables(ctx context.Context, database string) (*store.DB, error) {
	db, err := store.Open(ctx, store.Options{Path: database, NoMigrate: true, Readers: 2, CacheMiB: 8,
		ExternalCheckpoint: mayHaveExternalCheckpointer(database), BusyTimeout: databaseWait})
	if err != nil {
		return nil, err
	}
	names, _ := consumerstate.Names(ctx, private.Reader(db)) // the command itself reports a log that cannot be read
	err = dispatch.RecoverStopped(ctx, db, names, func() bool { return platform.MayBeOwned(database) })
	if err != nil && !store.IsFull(err) { // prune must still be able to make room
		return nil, errors.Join(err, db.Close())
	}
	return db, nil
}

// mayHaveExternalCheckpointer reports whether a running service leaves checkpoints to a program such
// as Litestream, or has not said whether it does. Otherwise a command makes its own checkpoints,
// because the service makes none until it writes or the log is idle.
func mayHaveExternalCheckpointer(database string) bool {
	owner, err := Owner(database)
	if err != nil {
		return true
	}
	if owner == nil {
		return false
	}
	return owner.ExternalCheckpoint || owner.PID == 0
}
