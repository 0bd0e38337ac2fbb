package relay

import (
	"context"
	"time"

	"outlog/outbox"
	"outlog/store"
)

// unsaved holds the publications since the cursor was last stored. A crash loses no event with
// it: the stream is then ahead of the stored cursor by events of the log, and reconcile moves
// the cursor forward.
type unsaved struct {
	pubs  []publication
	late  []string  // ids of parked events among them
	since time.Time // when the first was published, zero if there is none
}

// saveEvery is how long the relay gathers before it stores the cursor: under a steady
// trickle of events it would otherwise commit for each of them, and take the writer from the
// callers that append.
const saveEvery = 5 * time.Millisecond

// passed advances the cursor past the events of a page that were parked or stored. next are
// the page's events that were sent; in stored, previously parked events follow them.
func (r *Relay) passed(page []outbox.Record, stored, next []entry) {
	c := r.cursor
	for _, e := range page {
		if len(stored) < len(next) && e.Position == next[len(stored)].Position {
			break
		}
		c.Position = e.Position
	}
	if n := len(stored); n > 0 {
		last := stored[n-1]
		c.EventPosition, c.EventID, c.StreamSeq = last.Position, last.EventID, c.StreamSeq+uint64(n)
	}
	if c == r.cursor {
		return
	}
	for _, p := range publications(stored, r.cursor.StreamSeq, r.db.Now()) {
		r.unsaved.pubs = appendPublication(r.unsaved.pubs, p)
	}
	for i := len(next); i < len(stored); i++ {
		e := &stored[i]
		r.unsaved.late = append(r.unsaved.late, e.EventID)
		if e.again {
			r.opts.Logger.Info("parked event published", "event", e.EventID, "type", e.Type, "position", e.Position)
		}
	}
	if r.unsaved.since.IsZero() {
		r.unsaved.since = time.Now()
	}
	r.setCursor(c)
}

// saveIn returns how long the cursor may stay unsaved, or longest if it is saved.
func (r *Relay) saveIn(longest time.Duration) time.Duration {
	switch {
	case r.unsaved.since.IsZero():
		return longest
	// Parked events are due until then. Headquarters reports only its last event, so the
	// stored cursor may lag by at most a window.
	case len(r.unsaved.late) > 0, r.opts.Upstream:
		return 0
	}
	return min(longest, time.Until(r.unsaved.since.Add(saveEvery)))
}

// save stores the cursor, without waiting for the disk.
func (r *Relay) save(ctx context.Context) error {
	if r.unsaved.since.IsZero() {
		return nil
	}
	err := r.hook("relay.before-cursor")
	if err == nil {
		err = r.store(ctx, r.cursor, func(tx *store.Tx) error { return r.published(ctx, tx, r.unsaved.pubs, r.unsaved.late) })
	}
	if err == nil && r.opts.Upstream {
		err = r.db.Sync()
	}
	if err == nil {
		r.update(func(s *Status) { s.Parked -= len(r.unsaved.late) })
		r.unsaved = unsaved{}
	}
	return err
}
