package admin

import (
	"context"

	"outlog/internal/base/private"
	"outlog/internal/maintenance/delivery"
	"outlog/internal/source/capturestate"
	"outlog/internal/source/intake"
	"outlog/store"
)

// Loss counts the data that would be lost if a log of `outlog run` were deleted.
type Loss struct {
	Events int64 `json:"events"` // all events in the log

	// Undelivered counts the waiting, failing and dead events of each target.
	Undelivered map[string]int64 `json:"undelivered"`

	// Unconfirmed is how many events headquarters has yet to get from this site.
	Unconfirmed int64 `json:"unconfirmed,omitempty"`
	InvalidRows int64 `json:"invalid_rows,omitempty"`

	// CapturedTables counts the tables whose copies are stored in the log's database.
	Copies int64 `json:"-"`
}

// CountLoss counts the data that deleting the log would lose. It reads every undelivered event.
func CountLoss(ctx context.Context, db *store.DB) (Loss, error) {
	l := Loss{Undelivered: map[string]int64{}}
	s, err := ReadStatus(ctx, db)
	if err != nil {
		return l, err
	}

	for _, c := range s.Consumers {
		types, err := delivery.CountUndelivered(ctx, private.Reader(db), c.Name)
		if err != nil {
			return l, err
		}
		var n int64
		for _, t := range types {
			n += t.Open + t.Dead
		}
		l.Undelivered[c.Name] = n
	}

	if up := s.Upstream; up != nil {
		l.Unconfirmed = up.LagEvents + up.Parked + up.Dead
	}

	held, err := intake.CountHeld(ctx, db)
	if err != nil {
		return l, err
	}
	for _, count := range held {
		l.InvalidRows += count.Dead + count.Retrying
	}

	tables, err := capturestate.RecordsIfAny(ctx, private.Reader(db))
	if err != nil {
		return l, err
	}
	l.Copies = int64(len(tables))

	err = private.Reader(db).QueryRowContext(ctx, `SELECT count(*) FROM outbox`).Scan(&l.Events)
	return l, err
}
