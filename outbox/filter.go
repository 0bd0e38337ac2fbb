package outbox

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"outlog/internal/base/damage"
	"outlog/internal/base/private"
	"outlog/internal/base/typepattern"
	"outlog/store"
)

// Filter selects events. A field with its zero value matches all events.
type Filter struct {
	// Type selects the events of a type. In it, * matches any text, including none.
	Type      string
	Aggregate Aggregate
	// Since selects the events that were appended at or after this time. It assumes that
	// timestamps rise along the log. If the writer's clock was set back, some matching
	// events from before that change may be missed.
	Since time.Time
}

func (f *Filter) match(r *Record) bool {
	return (f.Type == "" || typepattern.Match(f.Type, r.Type)) && !r.CreatedAt.Before(f.Since) &&
		(f.Aggregate == Aggregate{} || r.Aggregate() == f.Aggregate)
}

// Reader reads the events that match a Filter, in log order. It holds no snapshot or
// connection between calls. Any number of Readers can read at different positions without
// affecting each other.
//
// A mirror (a copy of another log) may get an event out of order, at a position that the
// Reader has already passed. The Reader then returns that event next, and only once.
type Reader struct {
	log    *Log
	filter Filter
	after  int64 // It is the last position that was scanned.

	// With Filter.Aggregate, the reader first returns the aggregate's existing events without
	// scanning the log. history has their remaining positions. The scan continues at initialHead.
	past []int64
	head int64

	// initialHorizon is pruned_through at the time when a reader left position 0. Such a reader
	// has missed nothing below it, although the aggregate's history may have kept events there.
	horizon int64

	begun  bool
	resume bool // See Log.Resume.

	// lateCursor is the id of the last row of outlog_late that the reader has handled.
	late int64
}

// These are the limits of one call of Reader.Next.
const (
	readerScan  = 2000
	readerBytes = 1 << 20
	readerRows  = 200
)

// NewReader returns a reader of the events after a position. It does no I/O.
func (l *Log) NewReader(after int64, f Filter) *Reader {
	return &Reader{log: l, filter: f, after: after}
}

// Resume is like NewReader, for a client that reconnects after reading up to position
// after. It differs only on a mirror, where events can arrive out of order. There, the
// Reader also returns the late arrivals below that position. The client may have seen
// some of them already.
//
// For package ops of this module.
func (l *Log) Resume(after int64, f Filter) *Reader {
	return &Reader{log: l, filter: f, after: after, resume: true}
}

// Position returns the last position that the reader has scanned. Pass it to NewReader to
// continue from there.
func (r *Reader) Position() int64 { return r.after }

// Next returns the next matching events, up to 200 events or about 1 MiB. more is false
// once the reader has reached the end of the log. more may be true even if found is
// empty. Filter.Aggregate and Filter.Since do not need a scan of the whole log.
//
// Next returns ErrPruned if events after the reader's position are gone. A reader at
// position 0 starts with the oldest event instead.
func (r *Reader) Next(ctx context.Context) (found []Record, more bool, err error) {
	if !r.begun {
		if err := r.begin(ctx); err != nil {
			return nil, false, fmt.Errorf("begin to read the log: %w", err)
		}
	}
	where, from := ` WHERE position > max(?, (SELECT pruned_through FROM outlog_meta)) ORDER BY position LIMIT ?`, any(r.after)
	if len(r.past) > 0 {
		list, _ := json.Marshal(r.past[:min(len(r.past), readerRows)])
		where, from = ` WHERE position IN (SELECT value FROM json_each(?)) ORDER BY position LIMIT ?`, string(list)
	}
	through := r.after
	pruned := int64(-1)
	late := int64(0)
	found, _, err = r.scan(ctx, `SELECT `+r.log.checkedColumns()+`, (SELECT pruned_through FROM outlog_meta), `+r.lastLate()+` FROM outbox`+where, []any{from, int64(readerScan)}, func(v []driver.Value) {
		through, _ = v[0].(int64)
		pruned, _ = v[13].(int64)
		late, _ = v[14].(int64)
	})
	if err == nil && pruned < 0 { // there was no row to say it
		err = private.Reader(r.log.db).QueryRowContext(ctx, `SELECT pruned_through, `+r.lastLate()+` FROM outlog_meta`).Scan(&pruned, &late)
	}
	switch {
	case err != nil:
		return nil, false, fmt.Errorf("read log after %d: %w", r.after, err)
	case r.after == 0:
		r.horizon = pruned
	case r.after < pruned && pruned > r.horizon:
		return nil, false, fmt.Errorf("%w: %d; the log begins after position %d", ErrPruned, r.after, pruned)
	}
	if late > r.late && len(r.past) == 0 {
		missed, err := r.missed(ctx, late)
		if err != nil {
			return missed, true, err
		}
		if len(missed) > 0 || r.late < late {
			return missed, true, nil
		}
	}
	return found, r.advance(through), nil
}

// scan returns the events of a query that the filter selects, and calls seen for each row that
// it reads. full: it has stopped at the limits of Next.
func (r *Reader) scan(ctx context.Context, query string, args []any, seen func([]driver.Value)) (found []Record, full bool, err error) {
	bytes := 0
	err = private.Reader(r.log.db).Scan(ctx, query, args, func(v []driver.Value) bool {
		seen(v)
		rec := recordOf(v)
		if rec.RawHeaders == damage.Changed || r.filter.match(&rec) {
			found = append(found, rec)
		}
		bytes += len(rec.Payload) + len(rec.RawHeaders)
		full = len(found) == readerRows || bytes >= readerBytes
		return !full
	})
	if err != nil {
		return nil, false, err
	}
	if err := r.log.repair(ctx, found); err != nil {
		return nil, false, err
	}
	return slices.DeleteFunc(found, func(rec Record) bool { return !r.filter.match(&rec) }), full, nil
}

// missed returns events that came below the reader's position, by rows of outlog_late up
// to through. Those above its position are read in their place.
func (r *Reader) missed(ctx context.Context, through int64) ([]Record, error) {
	found, full, err := r.scan(ctx, `SELECT `+r.log.checkedColumns()+`, id`+fromLate, []any{r.late, through, r.after}, func(v []driver.Value) { r.late, _ = v[13].(int64) })
	if err != nil {
		return nil, fmt.Errorf("read late events: %w", err)
	}
	if !full {
		r.late = through
	}
	return found, nil
}

// advance moves the reader to where it has looked, and reports whether that is
// further than it was.
func (r *Reader) advance(through int64) (moved bool) {
	if len(r.past) > 0 {
		left, _ := slices.BinarySearch(r.past, through+1)
		if r.past = r.past[left:]; len(r.past) == 0 || through == r.after { // or they were pruned meanwhile
			r.past, through = nil, max(through, r.head)
		}
	}
	moved = through > r.after
	r.after = through
	return moved
}

const fromLate = ` FROM outlog_late CROSS JOIN outbox USING (position) WHERE id > ? AND id <= ? AND position <= ? ORDER BY id`

// lastLate is the SQL of the newest row of outlog_late. Only a mirror has any.
func (r *Reader) lastLate() string {
	if r.log.mirror {
		return `(SELECT coalesce(max(id), 0) FROM outlog_late)`
	}
	return `0`
}

// aheadError is ErrPruned for a position that the log never came to.
type aheadError struct{ after, head int64 }

func (e *aheadError) Error() string {
	return fmt.Sprintf("the log ends at position %d and never came to %d: it was restored from a backup, or is another one", e.head, e.after)
}

func (e *aheadError) Unwrap() error { return ErrPruned }

// begin refuses a position that the log never came to, and passes over events that need not
// be read.
func (r *Reader) begin(ctx context.Context) (err error) {
	// First: what is appended in between is found twice, and returned once.
	if r.head, err = r.log.Head(ctx); err != nil {
		return err
	}
	if r.after > r.head {
		return &aheadError{r.after, r.head}
	}
	if r.log.mirror {
		err := private.Reader(r.log.db).QueryRowContext(ctx, `SELECT coalesce((SELECT min(id) - 1 FROM outlog_late WHERE ? AND head >= ?), `+r.lastLate()+`)`,
			r.resume, r.after).Scan(&r.late)
		if err != nil {
			return err
		}
	}
	switch {
	case r.filter.Aggregate != Aggregate{}:
		err = r.findPast(ctx)
	case !r.filter.Since.IsZero():
		err = r.findSince(ctx)
	}
	r.begun = err == nil
	return err
}

// findSince finds the first event at or after Since, by halving the log.
func (r *Reader) findSince(ctx context.Context) error {
	low, high := r.after, r.head // young ones are after low, and high is young or the end
	for low < high {
		var position, at int64
		middle := low + (high-low)/2
		found, err := store.Found(private.Reader(r.log.db).QueryRowContext(ctx,
			`SELECT position, created_at FROM outbox WHERE position > max(?, (SELECT pruned_through FROM outlog_meta)) ORDER BY position LIMIT 1`, middle), &position, &at)
		switch {
		case !found: // an error, or pruned meanwhile
			return err
		case at < r.filter.Since.UnixMicro():
			low = position
		default:
			high = middle
		}
	}
	r.after = low
	return nil
}

// findPast finds where the aggregate's events are.
func (r *Reader) findPast(ctx context.Context) (err error) {
	r.past, err = store.All(ctx, private.Reader(r.log.db), func(rows *sql.Rows, at *int64) error { return rows.Scan(at) },
		chainSQL+`SELECT at FROM chain WHERE at > ?3 ORDER BY at`, r.filter.Aggregate.Type, r.filter.Aggregate.ID, r.after)
	if err != nil {
		return err
	}
	if len(r.past) == 0 {
		r.after = max(r.after, r.head)
	}
	return err
}
