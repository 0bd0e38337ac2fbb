package relay

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"

	"outlog/internal/base/relayrow"
	"outlog/internal/base/tally"
	"outlog/internal/engine/parked"
	"outlog/store"
)

// publishedTally stands for all events that the relay has published, and is not going to publish again.
// Each message carries it, so that a subscriber can prove that it has missed none.
//
// An event is added when the stream has stored it, and withdrawn only when a repair queues it again. So an
// event that has expired or was pruned stays in it.
//
// It is stored as relayrow.Tally. A log without that row keeps no tally.
type publishedTally struct {
	Sum tally.Tally `json:"sum"`

	// WithdrawThrough is where the cursor was before a repair moved it back, until the events in between are
	// withdrawn. They may be millions, so the repair's transaction does not read them.
	WithdrawThrough int64 `json:"withdraw_through,omitempty"`

	// SavedAt shows whether a version before 0.9 has published without updating the sum.
	SavedAt tallyCursor `json:"saved_at"`

	logID   string
	isKept  bool
	isStale bool
}

// tallyCursor is the relay's cursor when a tally was saved.
type tallyCursor struct {
	LogID    string `json:"log_id"`
	Position int64  `json:"position"`
	EventID  string `json:"event_id"`
	Seq      uint64 `json:"seq"`
}

// loadTally reads the tally that belongs to the saved cursor.
func loadTally(ctx context.Context, tx *store.Tx, cursor Cursor) (t publishedTally, err error) {
	if err := tx.QueryRowContext(ctx, `SELECT log_id FROM outlog_meta`).Scan(&t.logID); err != nil {
		return t, fmt.Errorf("read the relay's tally: %w", err)
	}

	var text []byte
	if text, t.isKept, err = relayrow.Tally.Read(ctx, tx); err != nil {
		return t, fmt.Errorf("read the relay's tally: %w", err)
	}
	t.isStale = json.Unmarshal(text, &t) != nil || t.SavedAt != t.at(cursor)
	return t, nil
}

func (t *publishedTally) at(cursor Cursor) tallyCursor {
	return tallyCursor{t.logID, cursor.Position, cursor.EventID, cursor.StreamSeq}
}

// save must be called in each transaction that writes the cursor.
func (t *publishedTally) save(ctx context.Context, tx *store.Tx, cursor Cursor) error {
	if !t.isKept {
		return nil
	}

	t.SavedAt = t.at(cursor)
	return relayrow.Tally.Save(ctx, tx, t)
}

func (t *publishedTally) add(eventID string) {
	if t.isKept {
		t.Sum = t.Sum.Plus(tally.Of(eventID))
	}
}

// header returns the tally for the next message, or "" if the log keeps none.
func (t *publishedTally) header() string {
	if !t.isKept {
		return ""
	}
	return t.Sum.String()
}

// afterRepair returns the tally once a plan is applied. reparked has the events that the repair has parked.
func (t *publishedTally) afterRepair(plan repairPlan, obs observation, reparked tally.Tally) publishedTally {
	next := *t
	next.Sum = next.Sum.Minus(reparked)

	if plan.action == actionAdvance {
		for _, message := range obs.extraMessages { // planAdvance has filled in the dropped ones.
			next.add(message.Record.EventID)
		}
	}
	if plan.cursor.Position < obs.cursor.Position {
		next.WithdrawThrough = obs.cursor.Position
	}
	return next
}

// completeTally does the counting that a start or a repair has left open. It reads a snapshot, and so blocks
// no writer. Retention cannot delete an event that it withdraws, because the saved cursor is before it.
func (t *progressTracker) completeTally(ctx context.Context) error {
	next := t.published
	if !next.isKept || (!next.isStale && next.WithdrawThrough == 0) {
		return nil
	}

	var err error
	if next.isStale {
		next.Sum, err = t.storage.refreshTally(ctx, next, t.cursor)
	} else {
		next.Sum, err = t.storage.withdraw(ctx, next.Sum, t.cursor, next.WithdrawThrough)
	}
	if err != nil {
		return fmt.Errorf("count the published events: %w", err)
	}

	next.isStale, next.WithdrawThrough = false, 0
	if err := t.storage.updateFencedDurable(ctx, func(tx *store.Tx) error { return next.save(ctx, tx, t.cursor) }); err != nil {
		return err
	}
	t.published = next
	return nil
}

// refreshTally brings a stale tally up to the cursor. It adds what an older version has published, if the log still
// has an event for each of those sequences. Otherwise it counts again.
func (s *storage) refreshTally(ctx context.Context, stale publishedTally, cursor Cursor) (tally.Tally, error) {
	const isPublishedLater = `position IN (
		SELECT position FROM outlog_publications CROSS JOIN outbox ON position BETWEEN first_position AND last_position
		WHERE first_stream_seq > ?2)`

	if stale.SavedAt.LogID != stale.logID || stale.WithdrawThrough != 0 {
		return s.recount(ctx, stale.logID, cursor)
	}
	later, err := s.tallyOf(ctx, isPublishedLater, stale.SavedAt.Seq)
	if err != nil {
		return tally.Tally{}, err
	}
	prunedThrough, err := s.lastPrunedPosition(ctx)
	if err != nil {
		return tally.Tally{}, err
	}

	if prunedThrough > stale.SavedAt.Position || stale.SavedAt.Seq+uint64(later.Count) != cursor.StreamSeq {
		return s.recount(ctx, stale.logID, cursor)
	}
	return stale.Sum.Plus(later), nil
}

// recount computes the tally from the log. If events were pruned, a random id stands for them, so that no
// subscriber concludes that it has them all.
func (s *storage) recount(ctx context.Context, logID string, cursor Cursor) (tally.Tally, error) {
	sum, err := s.tallyOf(ctx, `position <= ?2`, cursor.Position)
	if err != nil {
		return sum, err
	}
	prunedThrough, err := s.lastPrunedPosition(ctx) // Read it last, because pruning may be running.
	if err != nil {
		return sum, err
	}

	if prunedThrough > 0 {
		sum = sum.Plus(tally.Of(rand.Text()))
	}
	return sum.Plus(tally.Empty(logID)), nil
}

// withdraw returns sum without the events after the cursor, up to a position.
func (s *storage) withdraw(ctx context.Context, sum tally.Tally, cursor Cursor, through int64) (tally.Tally, error) {
	queued, err := s.tallyOf(ctx, `position > ?2 AND position <= ?3 AND `+sqlEventAfterPruned, cursor.Position, through)
	return sum.Minus(queued), err
}

// tallyOf returns the tally of the events that meet a condition, and belong on the stream. The condition's
// parameters begin with ?2.
func (s *storage) tallyOf(ctx context.Context, condition string, args ...any) (sum tally.Tally, err error) {
	query := `SELECT event_id FROM outbox o WHERE ` + sqlIsPublishable("?1") + ` AND NOT (` + parked.IsSuperseded + `) AND `

	rows, err := s.reader.QueryContext(ctx, query+condition, append([]any{s.tables.consumer}, args...)...)
	if err != nil {
		return sum, err
	}
	defer rows.Close()

	for rows.Next() {
		var eventID string
		if err := rows.Scan(&eventID); err != nil {
			return sum, err
		}
		sum = sum.Plus(tally.Of(eventID))
	}
	return sum, rows.Err()
}
