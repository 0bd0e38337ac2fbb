package outbox

import (
	"context"
	"sort"
	"sync"
)

// maxTailBytes limits the size of the tailCache. The process uses twice as much memory for it,
// because Go's heap grows to twice its live size.
const tailBytes = 3 << 20

// recordOverheadBytes is roughly the memory that a record uses apart from its payload and headers.
const recordBytes = 400

func (r *Record) size() int { return recordBytes + len(r.Payload) + len(r.RawHeaders) }

// tailCache holds the newest events that were read. The relay and the consumers all follow the end
// of the log, so only the first of them needs to query the database.
//
// The cache never becomes stale, because events are only added at the end of the log. That is not
// true of a mirror, so a mirror caches nothing.
type tail struct {
	// loadSlot is a semaphore with one slot, held by the follower that loads new events for all.
	turn chan struct{}

	// records has every event from position after (exclusive) to its last element. Callers share
	// the slice, so its elements are never modified.
	mu    sync.Mutex
	after int64
	rows  []Record
	bytes int
}

// Follow is like Read, but keeps the newest events in a cache that all its callers share.
// Use it to read new events as they arrive. It may return a shorter page than Read would.
//
// For packages consumer and relay of this module.
func (l *Log) Follow(ctx context.Context, after int64, p Page) ([]Record, error) {
	// A commit wakes all followers at once. Only one of them should query the database, while the
	// others wait, and then find the events in the cache.
	if after == l.tail.last() {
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
	// Loading is useless if the cache already has the events, or does not reach the caller's position.
	cacheEnd := l.tail.last()
	isWorthLoading := cacheEnd >= last && cacheEnd < last+int64(rows)

	var reading sync.WaitGroup
	if isWorthLoading {
		reading.Go(func() {
			// The caller's own read will report any error.
			_, _ = l.Follow(ctx, cacheEnd, Page{Rows: rows, Bytes: tailBytes / 4})
		})
	}
	return reading.Wait
}

// get returns the cached events after a position, within the limits of page. It returns nothing
// unless the cache has the first of those events.
func (t *tail) find(after int64, p Page) []Record {
	t.mu.Lock()
	defer t.mu.Unlock()
	if after < t.after {
		return nil
	}

	start := sort.Search(len(t.rows), func(i int) bool { return t.rows[i].Position > after })
	rows := t.rows[start:]

	count, bytes := 0, 0
	for count < len(rows) && !p.isFull(count, bytes) {
		record := &rows[count]
		if p.Through > 0 && record.Position > p.Through {
			break
		}
		bytes += len(record.Payload) + len(record.RawHeaders)
		count++
	}
	return rows[:count:count] // The capacity keeps a caller's append out of the cache.
}

// lastPosition returns the position of the newest event that was added to the cache.
func (t *tail) last() int64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.end()
}

// lastPositionLocked is lastPosition for a caller that holds t.mu.
func (t *tail) end() int64 {
	if len(t.rows) == 0 {
		return t.after
	}
	return t.rows[len(t.rows)-1].Position
}

// add caches the result of a read that began after the given position. Only records beyond the end
// of the cache are added. The oldest records are evicted when the cache is full.
func (t *tail) add(after int64, rows []Record) {
	t.mu.Lock()
	defer t.mu.Unlock()

	// The cache must have no gaps, so it starts again if the read began beyond its end.
	end := t.end()
	wouldLeaveGap := after > end && len(rows) > 0
	if wouldLeaveGap {
		t.after = after
		t.rows = nil
		t.bytes = 0
		end = after
	}

	// Double the capacity. append grows large slices by a quarter, and would copy four times as often.
	if n := len(t.rows) + len(rows); n > cap(t.rows) {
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
		t.after = t.rows[0].Position
		t.rows = t.rows[1:]
	}
}
