package dispatch

import (
	"context"
	"database/sql/driver"
	"slices"

	"outlog/internal/engine/parked"
	"outlog/outbox"
)

// pageRows is how many events are read at a time.
const pageRows = 512

// refresh takes over what others have done to the consumer's row and its parked events.
func (d *Dispatcher) refresh(ctx context.Context) error {
	row, err := d.o.Queue.Cursor(ctx, d.o.DB)
	if err != nil {
		return err
	}
	before := d.row
	d.row = row
	d.locked(func() {
		w := d.w
		switch {
		case row.Generation != before.Generation:
			w.reset(row.Position)
			d.tail.begin(row)
			d.orphans = before.Generation != 0
			d.beyond = beyond{}
		case d.o.Follows && (row.Position != w.cursor || row.Late != before.Late): // a mirror's log also grows below its end
			w.cursor = row.Position
			w.rewind(row.Position)
			d.beyond = beyond{}
		}
		resumed := before.Paused && !row.Paused
		if row.Generation != before.Generation || row.NudgedAt != before.NudgedAt || resumed {
			w.pace.Release()
			if resumed := d.o.Target.Settings().Resumed; resumed != nil && before.Generation != 0 {
				resumed()
			}
		}
		if row.AskedBackUntil != before.AskedBackUntil && row.AskedBackUntil > d.o.DB.Now().UnixMicro() {
			w.releaseClaimed()
		}
		d.paused = row.Paused || row.Generation == 0
		d.setDue(row)
	})
	if row.Position != before.Position || row.Generation != before.Generation {
		d.o.Stored(Progress{Cursor: row.Position})
	}
	return nil
}

// setDue tells the window when a row is due. The caller holds d.mu.
func (d *Dispatcher) setDue(row parked.Cursor) {
	d.w.dueAt = row.DueAt
	if !row.DueAt.IsZero() && row.DueAt.Before(d.retryAt) {
		d.w.dueAt = d.retryAt
	}
}

// read adds the next page of the log to the window, if that has room.
func (d *Dispatcher) read(ctx context.Context) error {
	var after int64
	var rows, bytes, epoch int
	var crowded bool
	d.locked(func() {
		after, epoch = d.w.read, d.w.epoch
		if rows, bytes = d.w.readable(); rows > 0 {
			d.w.more = false
		} else if d.w.isMonopolized(d.now()) {
			crowded = true
		}
	})
	if crowded {
		return d.makeRoom(ctx, after)
	}
	if rows == 0 {
		return nil
	}
	page, err := d.o.Log.Follow(ctx, after, outbox.Page{Rows: min(rows, pageRows), Bytes: bytes})
	var events []arrival
	through := after
	if err == nil && len(page) > 0 {
		through = page[len(page)-1].Position
		events, err = d.unfinished(ctx, page)
	}
	d.locked(func() {
		d.w.more = d.w.more || err != nil || through > after
		if err == nil && through > after && d.w.epoch == epoch {
			d.w.add(d.now(), events, through)
		}
	})
	return err
}

// unfinished returns the events of a page that have to be sent, once they are on disk.
func (d *Dispatcher) unfinished(ctx context.Context, page []outbox.Record) (events []arrival, err error) {
	if !slices.ContainsFunc(page, func(r outbox.Record) bool { return d.mayWant(&r) }) {
		return nil, nil
	}
	page = slices.Clone(page) // other readers share it
	for i := range page {
		page[i].Payload = d.share(page[i].Payload)
	}
	first, last := page[0].Position, page[len(page)-1].Position
	notes, err := d.o.Queue.Notes(ctx, d.o.DB, d.row, first, last)
	if err != nil {
		return nil, err
	}
	for i := range page {
		r, note := &page[i], notes[page[i].Position]
		if note.Payload != nil {
			r.Payload = note.Payload
		}
		if !note.Passed && d.mayWant(r) {
			events = append(events, arrival{r, note.Behind})
		}
	}
	return events, d.o.DB.Durable(last) // the world must not hear of an event that a power cut may take back
}

// beyond is what a search has found in the log after a full window.
type beyond struct {
	through int64                      // the last position that was searched
	last    map[outbox.Aggregate]int64 // the position of each aggregate's last event there
}

// keptOut reports whether an aggregate with an event after position read has no line in the window.
func (b *beyond) keptOut(w *window, read int64) bool {
	for a, position := range b.last {
		if position <= read {
			delete(b.last, a)
		} else if w.lines[a] == nil {
			return true
		}
	}
	return false
}

// makeRoom evicts a line if the aggregates that crowd the window keep an event of another one out. It
// searches each event of the log once, because it remembers the aggregates that it has met.
func (d *Dispatcher) makeRoom(ctx context.Context, read int64) (err error) {
	b := &d.beyond
	if b.through <= read {
		*b = beyond{through: read, last: map[outbox.Aggregate]int64{}}
	}
	var found bool
	d.locked(func() { found = b.keptOut(d.w, read) })
	if !found {
		err = d.o.DB.Scan(ctx, `SELECT position, aggregate_type, aggregate_id, type FROM outbox WHERE position > ? ORDER BY position`, []any{b.through}, func(v []driver.Value) bool {
			text := func(i int) string { s, _ := v[i].(string); return s }
			b.through, _ = v[0].(int64)
			if !d.takes(text(3)) {
				return true
			}
			a := outbox.Aggregate{Type: text(1), ID: text(2)}
			_, met := b.last[a]
			b.last[a] = b.through
			if !met {
				d.locked(func() { found = b.keptOut(d.w, read) })
			}
			return !found
		})
	}
	d.locked(func() {
		if b.keptOut(d.w, read) {
			d.w.evict()
		} else {
			d.w.searched = err == nil && !found
		}
	})
	return err
}
