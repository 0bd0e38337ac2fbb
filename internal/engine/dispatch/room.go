package dispatch

import (
	"context"
	"database/sql/driver"

	"outlog/internal/base/private"
	"outlog/internal/engine/parked"
	"outlog/outbox"
)

// A full window may keep out an event that could be sent. Then the events that fill it move into rows.

// beyond is what is known of the log after a full window.
type beyond struct{ aggregates, tenants search }

// search is what a search has found there. An aggregate may stand for all that have its prefix.
type search struct {
	through int64                      // the last position that was searched
	last    map[outbox.Aggregate]int64 // the position of each aggregate's last event
}

// keptOut reports whether the window lacks an aggregate that has an event after position read.
func (s *search) keptOut(read int64, lacks func(outbox.Aggregate) bool) bool {
	for a, position := range s.last {
		if position <= read {
			delete(s.last, a)
		} else if lacks(a) {
			return true
		}
	}
	return false
}

// makeRoom evicts a line if the aggregates that fill the window keep an event of another one out.
func (d *Dispatcher) makeRoom(ctx context.Context, read int64) error {
	same := func(a outbox.Aggregate) outbox.Aggregate { return a }
	lacks := func(a outbox.Aggregate) bool { return d.w.lines[a] == nil }
	return d.search(ctx, &d.beyond.aggregates, read, same, lacks, d.w.evict, &d.w.searched)
}

// makeRoomForTenant is makeRoom for tenants.
func (d *Dispatcher) makeRoomForTenant(ctx context.Context, read int64) error {
	tenant := func(a outbox.Aggregate) outbox.Aggregate { return outbox.Aggregate{ID: parked.TenantPrefix(a)} }
	lacks := func(a outbox.Aggregate) bool { return d.w.lacksTenant(d.now(), a) }
	return d.search(ctx, &d.beyond.tenants, read, tenant, lacks, d.w.evictCrowd, &d.w.everyoneIn)
}

// search calls evict if the window lacks the key of an event after position read, and sets none if there is no such
// event. It searches each event of the log once, because s remembers the keys that it has met.
func (d *Dispatcher) search(ctx context.Context, s *search, read int64, key func(outbox.Aggregate) outbox.Aggregate,
	lacks func(outbox.Aggregate) bool, evict func(), none *bool) (err error) {
	if s.through <= read {
		*s = search{through: read, last: map[outbox.Aggregate]int64{}}
	}
	var found bool
	look := func() { found = s.keptOut(read, lacks) }
	d.locked(look)
	if !found {
		err = private.Reader(d.o.DB).Scan(ctx, `SELECT position, aggregate_type, aggregate_id, type FROM outbox WHERE position > ? ORDER BY position`, []any{s.through}, func(v []driver.Value) bool {
			text := func(i int) string { s, _ := v[i].(string); return s }
			s.through, _ = v[0].(int64)
			if !d.takes(text(3)) {
				return true
			}
			a := key(outbox.Aggregate{Type: text(1), ID: text(2)})
			_, met := s.last[a]
			s.last[a] = s.through
			if !met {
				d.locked(look)
			}
			return !found
		})
	}
	d.locked(func() {
		if s.keptOut(read, lacks) {
			evict()
		} else {
			*none = err == nil && !found
		}
	})
	return err
}
