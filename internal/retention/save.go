package retention

import (
	"context"
	"fmt"

	"outlog/internal/platform"
	"outlog/outbox"
)

// archive makes sure that events are in a file, and returns those that are:
// fewer when a file ends among them, none when they are not worth one yet.
//
// A file that holds the first of them was left by a run that was cut short. It must hold
// the same events as the log, and then they need no second file.
func (r *run) archive(ctx context.Context, events []outbox.Extent) ([]outbox.Extent, error) {
	f, have, err := r.Archive.Covers(events[0].Position)
	if err != nil {
		return nil, err
	}
	if have {
		events = before(events, f.Last)
		return events, r.compare(f, events)
	}
	if len(events) < r.MinArchive {
		return nil, nil
	}
	if f, err = r.write(ctx, events); err != nil {
		return nil, err
	}
	r.result.Files = append(r.result.Files, f.Path)
	return events, platform.Failpoint(r.Failpoint, "retention.after-archive")
}

// readPage bounds one read, so that no read is long.
var readPage = outbox.Page{Rows: 500, Bytes: 8 << 20}

// write stores events in a new file.
func (r *run) write(ctx context.Context, events []outbox.Extent) (ArchiveFile, error) {
	page := readPage
	page.Through = events[len(events)-1].Position
	after, n := events[0].Position-1, 0
	return r.Archive.Write(func() ([]outbox.Record, error) {
		if after >= page.Through {
			return nil, ctx.Err()
		}
		rows, err := r.log.Read(ctx, after, page)
		if err != nil {
			return nil, err
		}
		if len(rows) == 0 || n+len(rows) > len(events) || rows[0].EventID != events[n].EventID {
			return nil, outbox.ErrHorizonMoved // another process prunes the same events
		}
		after, n = rows[len(rows)-1].Position, n+len(rows)
		return rows, nil
	})
}

// compare makes sure that a file holds events.
func (r *run) compare(f ArchiveFile, events []outbox.Extent) error {
	n := 0
	err := f.each(func(e entry) error {
		switch {
		case n == len(events) || e.Position < events[0].Position:
			return nil
		case e.Position != events[n].Position || e.EventID != validText(events[n].EventID):
			return fmt.Errorf("%w: %s has event %s at position %d, the log has %s at position %d", ErrConflict,
				f.Path, e.EventID, e.Position, events[n].EventID, events[n].Position)
		}
		n++
		return nil
	})
	if err == nil && n < len(events) {
		err = fmt.Errorf("%w: %s lacks the event at position %d", ErrConflict, f.Path, events[n].Position)
	}
	return err
}
