package admin

import (
	"context"
	"fmt"
	"slices"
	"time"

	"outlog/internal/base/platform"
	"outlog/internal/base/retry"
	"outlog/internal/engine/parked"
	"outlog/store"
)

// chunk is how many events one transaction changes, so that an action on a hundred thousand
// does not block the writer for long.
const chunk = 500

// bulk is an action on events, with one entry in the history.
type bulk struct {
	outcome string
	note    parked.HistoryEntry
	// change acts on events of one consumer, and returns how many it changed.
	change func(*store.Tx, parked.Queue, parked.HistoryEntry, []selected) (int, error)

	whole   parked.Queue // of the history entry: it names the consumer if there is only one
	several bool         // the action is about more than one event
	done    int          // how many events it has changed
}

// run changes events, which are sorted by consumer, and returns how many it has changed, also
// after an error. A further call with some of these events continues the action.
func (b *bulk) run(ctx context.Context, db *store.DB, events []selected) (int, error) {
	if len(events) == 0 {
		return b.done, nil
	}
	defer platform.RequestInterrupt(db.Path())()
	if b.done == 0 {
		first := events[0]
		if first.consumer == events[len(events)-1].consumer {
			b.whole.Consumer = first.consumer
		}
		b.several = slices.ContainsFunc(events, func(e selected) bool { return e.eventID != first.eventID || e.position != first.position })
	}
	for len(events) > 0 {
		part := events[:min(chunk, len(events))]
		if other := slices.IndexFunc(part, func(e selected) bool { return e.consumer != part[0].consumer }); other > 0 {
			part = part[:other]
		}
		began := time.Now()
		if err := b.commit(ctx, db, part); err != nil {
			return b.done, err
		}
		events = events[len(part):]

		// SQLite's write lock has no queue, so the service gets it only during a pause.
		if len(events) > 0 && platform.MayBeOwned(db.Path()) {
			retry.Sleep(ctx, min(time.Since(began), time.Second))
		}
	}
	return b.done, nil
}

// commit changes events of one consumer in one transaction.
func (b *bulk) commit(ctx context.Context, db *store.DB, part []selected) error {
	var n int
	var note parked.HistoryEntry
	err := db.Update(ctx, func(tx *store.Tx) error {
		note = b.note
		q, err := parked.LoadQueue(ctx, tx, part[0].consumer)
		if err != nil {
			return fmt.Errorf("at %s: %w", q.Consumer, err)
		}
		if b.several && b.done == 0 {
			note.PartOf, err = b.whole.RecordBulkAction(ctx, tx, b.outcome, note.Reason, 0)
		}
		if err == nil {
			n, err = b.change(tx, q, note, part)
		}
		if err != nil {
			return fmt.Errorf("at %s: %w", q.Consumer, err)
		}
		return parked.SetBulkActionCount(ctx, tx, note.PartOf, int64(b.done+n))
	})
	if err != nil {
		return err
	}
	if n > 0 {
		b.note = note
		b.done += n
	}
	return err
}

// idsOf returns the ids of the events that match.
func idsOf(events []selected, match func(selected) bool) (ids []string) {
	for _, e := range events {
		if match(e) {
			ids = append(ids, e.eventID)
		}
	}
	return ids
}

func isDead(e selected) bool { return e.dead }

func hasFailed(e selected) bool { return e.delayed == nil }
