package parked

import (
	"context"
	"database/sql/driver"
	"time"

	"outlog/store"
)

// Pauser says who has paused a consumer. Its values are stored.
type Pauser string

// The pausers.
const (
	ByOperator    Pauser = "operator"
	ByReceiver    Pauser = "receiver"     // It has answered 410 Gone.
	ByCopy        Pauser = "copy"         // The log is a copy whose original exists.
	ByRelease     Pauser = "release"      // It has moved a pause here, or makes a new consumer wait.
	ByMissedReset Pauser = "missed reset" // A release has moved a route here, away from a pending reset.
)

// NeedsConfirmation reports whether health asks an operator to end such a pause, or to make it their own.
func (p Pauser) NeedsConfirmation() bool { return p == ByReceiver || p == ByCopy || p == ByMissedReset }

// Pause describes the pause of a consumer.
type Pause struct {
	By     Pauser
	Reason string // for people
	CopyOf string // the path of the original, if the consumer was paused in a copy of a log
}

// GoneReason is the reason of a pause ByReceiver.
const GoneReason = "answered 410 Gone"

// CopyReason returns the reason of a pause ByCopy.
func CopyReason(original string) string { return "copied from " + original }

// PauseLatency is how long after the commit of a pause a request may still begin.
const PauseLatency = 50 * time.Millisecond

// Pause pauses the consumer, and reports whether that is a change. It is safe while the consumer runs, because the
// consumer's batches do not write the columns of the pause.
//
// Pause and Resume both end the wait of a new consumer, which then reads the events that it has taken over from the
// log, in their turn.
func (q Queue) Pause(ctx context.Context, tx *store.Tx, pause Pause) (changed bool, err error) {
	return q.pauseIf(ctx, tx, `NOT paused OR may_be_renamed`, pause)
}

// ReplacePause is Pause for a consumer that is paused already. The pause keeps its beginning.
func (q Queue) ReplacePause(ctx context.Context, tx *store.Tx, pause Pause) (changed bool, err error) {
	return q.pauseIf(ctx, tx, `paused`, pause)
}

func (q Queue) pauseIf(ctx context.Context, tx *store.Tx, condition string, pause Pause) (changed bool, err error) {
	query := `
		UPDATE outlog_consumers
		SET paused = 1, paused_at = iif(paused, paused_at, ?2), paused_by = ?3, paused_reason = ?4,
			copy_of = iif(?5 = '', copy_of, ?5), updated_at = ?2, may_be_renamed = 0
		WHERE name = ?1 AND (` + condition + `)`

	count, err := store.Affected(tx.ExecContext(ctx, query, q.Consumer, tx.Now().UnixMicro(), string(pause.By), pause.Reason, pause.CopyOf))
	if err != nil {
		return false, err
	}
	if count == 0 {
		return false, nil
	}

	_, err = q.RecordAction(ctx, tx, Action{Verb: VerbPaused, Reason: pause.Reason})
	return true, err
}

// Resume ends the consumer's pause, and reports whether it had one. It calls ResetBackoff in any case.
func (q Queue) Resume(ctx context.Context, tx *store.Tx, reason string) (changed bool, err error) {
	const query = `
		UPDATE outlog_consumers
		SET paused = 0, paused_by = '', paused_reason = '', copy_of = '', resumed_at = ?2, updated_at = ?2, may_be_renamed = 0
		WHERE name = ?1 AND paused`

	if err := q.ResetBackoff(ctx, tx); err != nil {
		return false, err
	}
	count, err := store.Affected(tx.ExecContext(ctx, query, q.Consumer, tx.Now().UnixMicro()))
	if err != nil {
		return false, err
	}
	if count == 0 {
		return false, nil
	}

	_, err = q.RecordAction(ctx, tx, Action{Verb: VerbResumed, Reason: reason})
	return true, err
}

const isPaused = `(paused OR EXISTS (SELECT 1 FROM outlog_requests WHERE consumer = ?1 AND done_at = 0))`

// IsPaused reports whether the consumer is paused, or a reset is pending. No request may begin in either case.
func (q Queue) IsPaused(ctx context.Context, from Scanner) (paused bool, err error) {
	const query = `SELECT ` + isPaused + ` FROM outlog_consumers WHERE name = ?1`

	err = from.Scan(ctx, query, []any{q.Consumer}, func(v []driver.Value) bool {
		paused = v[0] != int64(0)
		return true
	})
	return paused, err
}
