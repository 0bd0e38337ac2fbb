package consumer

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"outlog/internal/base/logrow"
	"outlog/internal/base/retry"
	"outlog/internal/engine/parked"
	"outlog/outbox"
	"outlog/store"
)

// ResetRequest describes a reset, which moves a consumer's cursor.
type ResetRequest struct {
	// To is the new cursor: "beginning", "now" or a position. "now" skips the events that the
	// log has when RequestReset is called, however much later the reset is executed.
	To string `json:"to"`
	// Force allows the reset even if the consumer's handlers append events. The events
	// that they appended earlier stay in the log. A handler that produces the same events
	// again creates no duplicates. It also allows a reset that clears what the runs of a
	// schedule have recorded with Then, although only the latest run is repeated.
	Force bool `json:"force,omitempty"`
	// KeepDiscarded makes the consumer still skip the events that an operator has
	// discarded. By default, a reset delivers them again.
	KeepDiscarded bool `json:"keep_discarded,omitempty"`
	// Reason is an optional note that is stored in the history.
	Reason string `json:"reason,omitempty"`
}

var (
	// ErrNoClear is returned when a consumer without Options.Clear is reset to an earlier
	// position. Such a consumer cannot undo its effects.
	ErrNoClear = errors.New("consumer has no Clear and cannot be reset to an earlier position")
	// ErrAppends is returned when a reset is refused because the consumer's handlers
	// append events. Set ResetRequest.Force to reset it anyway.
	ErrAppends = errors.New("consumer appends events; if one now differs, for example by a new field or a timestamp, " +
		"its handler fails, and the replay cannot finish; one of another type or aggregate is stored in addition; " +
		"a consumer that was moved here from another service also repeats its replies from before the move; " +
		"if none of this applies, force the reset with `outlog targets reset NAME --to POSITION --force`")
	// ErrEffectsRunning is returned for a reset when running Do handlers do not return in
	// time. The caller should try again.
	ErrEffectsRunning = errors.New("external effects are running")
)

// RequestReset stores a request to reset the named consumer. The program that runs the
// consumer executes the request. Pass the returned id to AwaitReset to wait for the
// result.
func RequestReset(ctx context.Context, tx outbox.Execer, name string, request ResetRequest, now time.Time) (id int64, err error) {
	argument, err := json.Marshal(request)
	if err != nil {
		return 0, err
	}

	// The request also records where the log ends now, because it may be executed much later.
	const query = `
		INSERT INTO outlog_requests (consumer, verb, argument, requested_at)
		SELECT ?3, 'reset', json_set(?1, '$.head', ` + logrow.HeadSQL + `), ?2
		WHERE ?3 IN (` + parked.SelectConsumers + `)
		RETURNING id`
	found, err := store.Found(tx.QueryRowContext(ctx, query, string(argument), now.UnixMicro(), name), &id)
	if err != nil {
		return id, err
	}
	if !found {
		return id, fmt.Errorf("%w: %s", ErrUnknown, name)
	}
	return id, nil
}

// ErrUnknown is returned for a consumer that has never run on this database.
var ErrUnknown = errors.New("no such consumer")

// RefusedError is returned by AwaitReset when the program that runs the consumer has
// refused the reset. Reason is that program's error message.
type RefusedError struct{ Reason string }

func (e *RefusedError) Error() string { return e.Reason }

// AwaitReset waits until the reset request id has been executed, and returns nil. It
// returns a *RefusedError if the reset was refused, and ctx's error if ctx ends first.
func AwaitReset(ctx context.Context, db *sql.DB, id int64) error {
	const query = `SELECT done_at, error FROM outlog_requests WHERE id = ?`

	for {
		var doneAt int64
		var refusal string
		if err := db.QueryRowContext(ctx, query, id).Scan(&doneAt, &refusal); err != nil {
			return err
		}
		if doneAt != 0 && refusal != "" {
			return &RefusedError{refusal}
		}
		if doneAt != 0 {
			return nil
		}

		if !retry.Sleep(ctx, 20*time.Millisecond) {
			return fmt.Errorf("the program that handles the consumer has not done it yet: %w", ctx.Err())
		}
	}
}
