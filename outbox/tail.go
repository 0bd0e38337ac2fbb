package outbox

import (
	"context"
	"sort"
	"sync"
)

// tailBytes bounds what the tail keeps. Go's heap grows to twice its live size, so each of
// these megabytes costs the process two.
const tailBytes = 3 << 20

// recordBytes is roughly what a record takes apart from its payload and headers.
const recordBytes = 400

func (r *Record) size() int { return recordBytes + len(r.Payload) + len(r.RawHeaders) }

// tail keeps the newest events that were read. Relay and consumers follow the same end of
// the log, so all but the first find them here. No event is ever inserted below others, so the
// tail never becomes stale. In a mirror that can happen: it has no tail.
type tail struct {
	turn chan struct{} // capacity 1: held by the follower that reads the next events for all

	mu    sync.Mutex
	after int64    // rows are all events after this position, up to the last of them
	rows  []Record // shared with readers: only appended to
	bytes int
}

// Follow is like Read, but keeps the newest events in a cache that all its callers share.
// Use it to read new events as they arrive. It may return a shorter page than Read would.
//
// For packages consumer and relay of this module.
func (l *Log) Follow(ctx context.Context, after int64, p Page) ([]Record, error) {
	if after == l.tail.last() { // one commit wakes all followers at once
		select {
		case l.tail.turn <- struct{}{}:
			defer func() { <-l.tail.turn }()
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	if rows := l.tail.find(after, p); len(rows) > 0 {
		return rows, nil
	}
	return l.Read(ctx, after, p)
}

// ReadAhead speeds up the next Follow by loading events in the background. It loads up to
// rows events after position last, while the caller works on earlier events. The caller
// must call the returned function, which waits for the load to end.
//
// For packages consumer and relay of this module.
func (l *Log) ReadAhead(ctx context.Context, last int64, rows int) (wait func()) {
	var reading sync.WaitGroup
	if end := l.tail.last(); end >= last && end < last+int64(rows) { // else they are there already, or would not be kept
		reading.Go(func() { _, _ = l.Follow(ctx, end, Page{Rows: rows, Bytes: tailBytes / 4}) }) // the caller's own read reports an error
	}
	return reading.Wait
}

// find returns what the tail holds of a page, none if its first event is not there.
func (t *tail) find(after int64, p Page) []Record {
	t.mu.Lock()
	defer t.mu.Unlock()
	if after < t.after {
		return nil
	}
	rows := t.rows[sort.Search(len(t.rows), func(i int) bool { return t.rows[i].Position > after }):]
	n, bytes := 0, 0
	for n < len(rows) && (p.Rows <= 0 || n < p.Rows) && (p.Through <= 0 || rows[n].Position <= p.Through) && (p.Bytes <= 0 || bytes < p.Bytes) {
		bytes += len(rows[n].Payload) + len(rows[n].RawHeaders)
		n++
	}
	return rows[:n:n]
}

// last is end for a caller without the lock.
func (t *tail) last() int64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.end()
}

// end returns the position of the last event that was read. The caller holds t.mu.
func (t *tail) end() int64 {
	if len(t.rows) == 0 {
		return t.after
	}
	return t.rows[len(t.rows)-1].Position
}

// add keeps events that were read after a position, unless the tail has newer ones.
func (t *tail) add(after int64, rows []Record) {
	t.mu.Lock()
	defer t.mu.Unlock()
	end := t.end()
	if after > end && len(rows) > 0 { // what lies between was not read
		t.after = after
		t.rows = nil
		t.bytes = 0
		end = after
	}
	if n := len(t.rows) + len(rows); n > cap(t.rows) { // append would copy them all four times as often
		t.rows = append(make([]Record, 0, n+len(t.rows)), t.rows...)
	}
	for i := range rows {
		if rows[i].Position > end {
			t.rows = append(t.rows, rows[i])
			t.bytes += rows[i].size()
		}
	}
	for t.bytes > tailBytes {
		t.bytes -= t.rows[0].size()
		t.after, t.rows = t.rows[0].Position, t.rows[1:]
	}
}
