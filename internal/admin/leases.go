package admin

import (
	"context"
	"path/filepath"
	"strings"
	"time"

	"outlog/internal/deliver/targetfile"
	"outlog/internal/engine/parked"
	"outlog/internal/upkeep/delivery"
	"outlog/store"
)

// outlog cannot see that a worker has died, so an operator can end its lease. The request is an
// entry in the event's history, which the process that runs the target reads.

// leasedUntil returns when a worker's lease on an event ends, or the zero time if it has none or the
// leases cannot be read.
func leasedUntil(db *store.DB, target, eventID string) time.Time {
	for _, dir := range []string{filepath.Dir(db.Path()), db.Path() + targetfile.DirSuffix} {
		leases, _ := targetfile.ReadLeases(targetfile.Path(dir, targetfile.Leases, target), nil)
		for _, l := range leases {
			if l.EventID == eventID && l.Until.After(time.Now()) {
				return l.Until.UTC()
			}
		}
	}
	return time.Time{}
}

// endLease asks for the end of a worker's lease, and returns 1 if there is one. It acts only if
// the selector names both the event and the target, because other workers may be healthy.
func endLease(ctx context.Context, db *store.DB, s Selector, reason string) (n int, err error) {
	if s.EventID == "" || s.Consumer == "" || s.States&Retrying == 0 || leasedUntil(db, s.Consumer, s.EventID).IsZero() {
		return 0, nil
	}
	note := parked.Note{Reason: strings.TrimSuffix(delivery.EndsLease+": "+reason, ": ")}
	b := bulk{change: func(tx *store.Tx, q parked.Queue, _ parked.Note, _ []selected) (int, error) {
		return q.Recall(ctx, tx, note, s.EventID)
	}}
	return b.run(ctx, db, []selected{{consumer: s.Consumer, eventID: s.EventID}})
}
