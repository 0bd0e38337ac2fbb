package delivery

import (
	"context"

	"outlog/consumer"
	"outlog/outbox"
	"outlog/relay"
	"outlog/store"
)

// Verify runs the consistency checks of the store, the log, the relay, the consumers and the
// application on one snapshot. A failed check is part of the result. An error means that the
// checks could not run.
func Verify(ctx context.Context, db *store.Engine, application ...store.Check) ([]store.Result, error) {
	if _, err := outbox.OpenReader(ctx, db); err != nil {
		return nil, err
	}

	db.Register(relay.Checks...)
	db.Register(consumer.Checks...)
	db.Register(application...)
	return db.Verify(ctx)
}
