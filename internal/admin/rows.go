package admin

import (
	"context"

	"outlog/internal/base/private"
	"outlog/internal/source/intake"
	"outlog/store"
)

// InvalidRows returns the application's rows that cannot become events, oldest first.
func InvalidRows(ctx context.Context, db *store.DB) ([]intake.HeldRow, error) {
	if is, err := intake.Exists(ctx, private.Reader(db)); !is {
		return nil, err
	}
	return intake.ListHeld(ctx, db, 0)
}

// FindRow returns the first held row with the given event id or aggregate id. A held row is not
// in the log, because it is invalid or waits for an invalid row.
func FindRow(ctx context.Context, db *store.DB, id string) (h intake.HeldRow, found bool, err error) {
	if is, err := intake.Exists(ctx, private.Reader(db)); !is {
		return h, false, err
	}
	return intake.FindHeld(ctx, db, id)
}
