package relay

import (
	"context"
	"time"

	"outlog/outbox"
	"outlog/store"
)

// saveEvery is how long the relay gathers before it stores the cursor: under a steady
// trickle of events it would otherwise commit for each of them, and take the writer from the
// callers that append.
const saveEvery = 5 * time.Millisecond

// passed advances the cursor past the events of a page that were parked or stored. next are
// the page's events that were sent; in stored, previously parked events follow them.
func (r *Relay) passed(page []outbox.Record, stored, next []entry) {
	before, now := r.cursor, r.db.Now()
	for i := range stored {
		e := &stored[i]
		r.add(e, now)
		if e.again {
			r.opts.Logger.Info("parked event published", "event", e.EventID, "type", e.Type, "position", e.Position)
		}
	}
	if len(stored) < len(next) {
		r.cursor.Position = next[len(stored)].after
	} else if len(page) > 0 {
		r.cursor.Position = page[len(page)-1].Position
	}
	if r.cursor == before {
		return
	}
	if r.unsaved.IsZero() {
		r.unsaved = time.Now()
	}
	r.setCursor(r.cursor)
}

// saveIn returns how long the cursor may stay unsaved, or longest if it is saved.
func (r *Relay) saveIn(longest time.Duration) time.Duration {
	switch {
	case r.unsaved.IsZero():
		return longest
	// Parked events are due until then. Headquarters reports only its last event, so the
	// stored cursor may lag by at most a window.
	case len(r.late) > 0, r.opts.Upstream:
		return 0
	}
	return min(longest, time.Until(r.unsaved.Add(saveEvery)))
}

// save stores the cursor, without waiting for the disk. If a power loss takes it back, reconcile
// finds it again.
func (r *Relay) save(ctx context.Context) error {
	if r.unsaved.IsZero() {
		return nil
	}
	err := r.hook("relay.before-cursor")
	if err != nil {
		return err
	}
	err = r.guarded(ctx, func(tx *store.Tx) error { return r.write(ctx, tx, &r.progress) })
	if err != nil {
		return err
	}
	if r.opts.Upstream {
		err = r.db.Sync()
	}
	if err == nil {
		r.update(func(s *Status) { s.Parked -= len(r.late) })
		r.progress, r.unsaved = progress{cursor: r.cursor}, time.Time{}
	}
	return err
}
