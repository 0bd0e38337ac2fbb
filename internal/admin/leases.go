package admin

import (
	"context"
	"fmt"
	"path/filepath"
	"strings"
	"time"

	"outlog/internal/base/human"
	"outlog/internal/deliver/targetfile"
	"outlog/internal/engine/parked"
	"outlog/internal/upkeep/delivery"
	"outlog/store"
)

// outlog cannot see that a worker has died, so an operator can end its lease. The request is an
// entry in the event's history, which the process that runs the target reads.

// leasedUntil returns when a worker's lease on an event ends, or nil if it has none or the
// leases cannot be read.
func leasedUntil(db *store.DB, target, eventID string) *time.Time {
	for _, dir := range []string{filepath.Dir(db.Path()), db.Path() + targetfile.DirSuffix} {
		leases, _ := targetfile.ReadLeases(targetfile.Path(dir, targetfile.Leases, target), nil)
		for _, l := range leases {
			if l.EventID == eventID && l.Until.After(time.Now()) {
				return new(l.Until.UTC())
			}
		}
	}
	return nil
}

// readLeases sets LeasedUntil for each consumer.
func (x *Explanation) readLeases(db *store.DB) {
	for i := range x.Consumers {
		if f := &x.Consumers[i]; f.Parked != nil && f.Parked.State != parked.Blocked && f.Parked.State != parked.Dead {
			f.LeasedUntil = leasedUntil(db, f.Name, x.EventID)
		}
	}
}

// endLease asks for the end of a worker's lease, and returns 1 if there is one. It acts only if
// the selector names both the event and the target, because other workers may be healthy.
func endLease(ctx context.Context, db *store.DB, s Selector, reason string) (n int, err error) {
	if s.EventID == "" || s.Consumer == "" || s.States&Retrying == 0 || leasedUntil(db, s.Consumer, s.EventID) == nil {
		return 0, nil
	}
	note := parked.Note{Reason: strings.TrimSuffix(delivery.EndsLease+": "+reason, ": ")}
	b := bulk{change: func(tx *store.Tx, q parked.Queue, _ parked.Note, _ []selected) (int, error) {
		return q.Recall(ctx, tx, note, s.EventID)
	}}
	return b.run(ctx, db, []selected{{consumer: s.Consumer, eventID: s.EventID}})
}

// LeaseAdvice continues Describe with the command that ends a lease. It is "" without a lease.
func (f *Fate) LeaseAdvice(eventID string) string {
	if f.LeasedUntil == nil {
		return ""
	}
	return fmt.Sprintf("; if that worker has died, `outlog retry %s --target %s` ends the lease", human.Word(eventID), human.Word(f.Name))
}
