package dispatch

import (
	"context"
	"database/sql/driver"
	"maps"
	"slices"

	"outlog/internal/engine/parked"
	"outlog/outbox"
)

// pageRows is how many events are read at a time.
const pageRows = 512

// refresh takes over what others have done to the consumer's row and its parked events.
func (d *Dispatcher) refresh(ctx context.Context) error {
	row, err := d.o.Queue.Cursor(ctx, d.o.DB)
	if err == nil && d.row.Generation == 0 && row.Generation != 0 {
		row, err = d.recover(ctx, row)
	}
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
			d.orphans, d.searched = before.Generation != 0, 0
		case d.o.Follows && (row.Position != w.cursor || row.Late != before.Late): // a mirror's log also grows below its end
			w.cursor = row.Position
			w.rewind(row.Position)
		}
		if row.Generation != before.Generation || row.NudgedAt != before.NudgedAt || before.Paused && !row.Paused {
			w.pace.Release()
			if resumed := d.o.Target.Settings().Resumed; resumed != nil && before.Generation != 0 {
				resumed()
			}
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
	if d.w.dueAt = row.DueAt; !row.DueAt.IsZero() && row.DueAt.Before(d.retryAt) {
		d.w.dueAt = d.retryAt
	}
}

// recover stores the successes in the tail of an earlier run, and returns the row after that.
func (d *Dispatcher) recover(ctx context.Context, row parked.Cursor) (parked.Cursor, error) {
	d.tail.begin(row)
	c, err := d.tail.replay(ctx, d.o.DB)
	if c.cursor = row.Position; err == nil && len(c.done) > 0 {
		p := &checkpoint{changes: c, number: d.tail.number, from: row}
		err = d.store(ctx, p)
		row = p.row
	}
	if err == nil {
		_ = d.tail.remove() // if the file cannot be written either, tailed reports that
	}
	return row, err
}

// read adds the next page of the log to the window, if that has room.
func (d *Dispatcher) read(ctx context.Context) error {
	var after int64
	var rows, bytes, epoch int
	var crowd []outbox.Aggregate
	d.locked(func() {
		after, epoch = d.w.read, d.w.epoch
		if rows, bytes = d.w.readable(); rows > 0 {
			d.w.more = false
		} else if d.w.isMonopolized(d.now()) {
			crowd = slices.Collect(maps.Keys(d.w.lines))
		}
	})
	if rows == 0 {
		return d.makeRoom(ctx, crowd, after)
	}
	page, err := d.o.Log.Follow(ctx, after, outbox.Page{Rows: min(rows, pageRows), Bytes: bytes})
	var events []arrival
	if err == nil && len(page) > 0 {
		events, err = d.unfinished(ctx, page)
	}
	d.locked(func() {
		if d.w.more = d.w.more || err != nil || len(page) > 0; err == nil && len(page) > 0 && d.w.epoch == epoch {
			d.w.add(d.now(), events, page[len(page)-1].Position)
		}
	})
	return err
}

// unfinished returns the events of a page that have to be sent, once they are on disk.
func (d *Dispatcher) unfinished(ctx context.Context, page []outbox.Record) (events []arrival, err error) {
	if !slices.ContainsFunc(page, func(r outbox.Record) bool { return d.takes(r.Type) }) {
		return nil, nil
	}
	first, last := page[0].Position, page[len(page)-1].Position
	notes, err := d.o.Queue.Notes(ctx, d.o.DB, d.row, first, last)
	if err != nil {
		return nil, err
	}
	for i := range page {
		r, note := &page[i], notes[page[i].Position]
		if note.Payload != nil { // other readers share the page
			r = new(*r)
			r.Payload = note.Payload
		}
		if !note.Passed && d.takes(r.Type) {
			events = append(events, arrival{r, note.Behind})
		}
	}
	return events, d.o.DB.Durable(last) // the world must not hear of an event that a power cut may take back
}

// makeRoom evicts a line if the aggregates that crowd the window keep an event of another one out.
func (d *Dispatcher) makeRoom(ctx context.Context, crowd []outbox.Aggregate, read int64) error {
	if crowd == nil {
		return nil
	}
	var other bool
	d.searched = max(d.searched, read)
	err := d.o.DB.Scan(ctx, `SELECT position, aggregate_type, aggregate_id, type FROM outbox WHERE position > ? ORDER BY position`, []any{d.searched}, func(v []driver.Value) bool {
		text := func(i int) string { s, _ := v[i].(string); return s }
		if other = d.takes(text(3)) && !slices.Contains(crowd, outbox.Aggregate{Type: text(1), ID: text(2)}); !other {
			d.searched, _ = v[0].(int64)
		}
		return !other
	})
	d.locked(func() {
		if d.w.searched = !other; other {
			d.w.evict()
		}
	})
	return err
}
