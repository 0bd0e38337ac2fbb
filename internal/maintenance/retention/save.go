package retention

import (
	"context"
	"fmt"
	"slices"

	"outlog/internal/base/platform"
	"outlog/outbox"
)

// archive makes sure that events are in an archive file, and returns the events that may now be
// deleted. It returns none if there are too few for a file so far.
//
// An interrupted run may have left a file that holds the first event. archive then checks that file
// against the log instead of writing another, and returns only the events that the file holds.
func (r *run) archive(ctx context.Context, events []outbox.Extent) ([]outbox.Extent, error) {
	f, have, err := r.Archive.Covers(events[0].Position)
	if err != nil {
		return nil, err
	}
	if have {
		events = before(events, f.Last)
		return events, compare(f, events)
	}

	isBatchTooSmall := len(events) < r.MinArchive && bytesOf(events) < worthBytes
	if isBatchTooSmall {
		return nil, nil
	}

	if f, err = r.write(ctx, events); err != nil {
		return nil, err
	}
	r.result.Files = append(r.result.Files, f.Path)
	return events, platform.Failpoint(r.Failpoint, "retention.after-archive")
}

// write stores events in a new file.
func (r *run) write(ctx context.Context, events []outbox.Extent) (ArchiveFile, error) {
	// Small pages keep each read short.
	page := outbox.Page{Rows: 500, Bytes: 8 << 20, Through: events[len(events)-1].Position}
	after := events[0].Position - 1
	n := 0

	return r.Archive.Write(func() ([]outbox.Record, error) {
		if after >= page.Through {
			return nil, ctx.Err()
		}

		rows, err := r.log.Read(ctx, after, page)
		if err != nil {
			return nil, err
		}
		matchesBatch := len(rows) > 0 && n+len(rows) <= len(events) &&
			rows[0].EventID == events[n].EventID
		if !matchesBatch {
			return nil, outbox.ErrHorizonMoved // Another process is pruning the same events.
		}

		after = rows[len(rows)-1].Position
		n += len(rows)
		return rows, nil
	})
}

// verifyFileHolds returns ErrConflict unless the file has all the events, at the same positions.
func compare(f ArchiveFile, events []outbox.Extent) error {
	filed, err := f.entries()
	if err != nil {
		return err
	}
	filed = slices.DeleteFunc(filed, func(e entry) bool { return e.Position < events[0].Position })

	for i, e := range events {
		if i == len(filed) {
			return fmt.Errorf("%w: %s lacks the event at position %d", ErrConflict, f.Path, e.Position)
		}
		if filed[i] != (entry{Position: e.Position, EventID: validText(e.EventID)}) {
			return fmt.Errorf("%w: %s has event %s at position %d, the log has %s at position %d", ErrConflict,
				f.Path, filed[i].EventID, filed[i].Position, e.EventID, e.Position)
		}
	}
	return nil
}
