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

// maxEventsPerTx keeps an action on very many events from blocking the writer for long.
const chunk = 500

// bulkAction applies an operator's action to any number of events, in short transactions. The
// history shows the whole action as one entry.
type bulk struct {
	outcome string // the action's name in the history, such as "discarded"
	note    parked.HistoryEntry

	// apply acts on a batch of one consumer's events, and returns how many it changed.
	change func(*store.Tx, parked.Queue, parked.HistoryEntry, []selected) (int, error)

	// historyQueue records the history entry. Its Consumer is empty if the action spans several.
	whole   parked.Queue
	several bool
	done    int
}

// run applies the action to events, which must be grouped by consumer. It returns the number of
// events changed so far, even after an error. Calling it again with some of the same events
// continues the same action.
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
		b.several = slices.ContainsFunc(events, func(e selected) bool {
			return e.eventID != first.eventID || e.position != first.position
		})
	}

	for len(events) > 0 {
		part := nextBatch(events)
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

// nextBatch returns the leading events that belong to the same consumer, up to maxEventsPerTx.
func nextBatch(events []selected) []selected {
	batch := events[:min(chunk, len(events))]
	for i, event := range batch {
		if event.consumer != batch[0].consumer {
			return batch[:i]
		}
	}
	return batch
}

// commitBatch applies the action to a batch of one consumer's events, in one transaction.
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
			if err != nil {
				return fmt.Errorf("at %s: %w", q.Consumer, err)
			}
		}

		n, err = b.change(tx, q, note, part)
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
	return nil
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

// hasFailed reports whether a delivery was selected as a failure, and not as a delayed event.
func hasFailed(e selected) bool { return e.delayed == nil }
