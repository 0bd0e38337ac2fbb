package consumer

import (
	"context"
	"database/sql"
	"iter"
	"time"

	"outlog/internal/engine/consumerstate"
	"outlog/internal/engine/parked"
	"outlog/outbox"
	"outlog/store"
)

// ReleaseNext lets the next waiting event of an aggregate run, unless an earlier event
// still blocks it. It returns the id of the released event, or "" if there is none.
//
// Deprecated: outlog does it when a person redrives or discards a dead letter.
func ReleaseNext(ctx context.Context, tx outbox.Execer, consumer string, a outbox.Aggregate, now time.Time) (eventID string, err error) {
	const query = `SELECT on_dead = 'skip' FROM outlog_consumers WHERE name = ?`

	q := parked.Queue{Consumer: consumer}
	if _, err := store.Found(tx.QueryRowContext(ctx, query, consumer), &q.SkipDead); err != nil {
		return "", err
	}
	return q.UnblockNextIn(ctx, tx, a, now)
}

// Follower identifies an extra event that a Do handler processed along with the event
// that it was called for. The handler gets such events from Following.
//
// Deprecated: see Following.
type Follower struct {
	ID        string
	Position  int64
	CreatedAt time.Time
	Skipped   bool // see Response.Skipped
}

// Following lets a Do handler process several events of an aggregate in one call. It
// yields the next events of the current event's aggregate, in order. It yields at most
// limit events, and only those that are already in memory. ctx must be the handler's
// context.
//
// The handler lists the events that it has finished in Response.Followers. Each remaining
// event gets its own call later.
//
// Deprecated: it was meant for outlog's own targets, whose batches no longer need it.
func Following(ctx context.Context, limit int) iter.Seq[Event[[]byte]] {
	return func(yield func(Event[[]byte]) bool) {
		call, isHandler := ctx.Value(callKey{}).(*doCall)
		if !isHandler {
			return
		}

		// A second iteration yields the same events again.
		for i := range limit {
			if i == len(call.followers) {
				event, found := call.nextFollower()
				if !found {
					return
				}
				call.followers = append(call.followers, event)
			}
			if !yield(call.followers[i]) {
				return
			}
		}
	}
}

// Forget deletes the consumers' records of having applied a range of events.
//
// Deprecated: it is meant for outlog itself.
func Forget(ctx context.Context, tx *store.Tx, after, through int64) error {
	return consumerstate.Forget(ctx, tx, after, through)
}

// TrimInbox deletes old rows from a consumer's inbox, the table that records which events it has
// applied.
//
// Deprecated: it is meant for outlog itself.
func TrimInbox(ctx context.Context, db *store.DB, name string, window int64, limit int) (more bool, err error) {
	return consumerstate.TrimInbox(ctx, db, name, window, limit)
}

// TrimAttempts deletes up to limit records of failed attempts that are older than age.
//
// Deprecated: it is meant for outlog itself.
func TrimAttempts(ctx context.Context, db *store.DB, age time.Duration, limit int) (more bool, err error) {
	return parked.TrimHistory(ctx, db, age, limit)
}

// Recover marks all consumers of db as stopped, because a crash may have left them marked as
// running.
//
// Deprecated: it is meant for outlog itself.
func Recover(ctx context.Context, db *store.DB) error {
	return consumerstate.MarkAllStopped(ctx, db)
}

// Late notifies all consumers that a mirror has received the event r out of order, after events
// with higher positions.
//
// Deprecated: it is meant for outlog itself.
func Late(ctx context.Context, tx *store.Tx, r *outbox.Record) error {
	return consumerstate.RecordLateEvent(ctx, tx, r)
}

// Names returns the sorted names of the consumers that have run on this database.
//
// Deprecated: it is meant for outlog itself.
func Names(ctx context.Context, db *sql.DB) (names []string, err error) {
	return consumerstate.Names(ctx, db)
}

// Takes returns an SQL condition that is true if a consumer has a route for an event's type.
//
// Deprecated: it is meant for outlog itself.
func Takes(eventType, types string) string {
	return consumerstate.RoutesType(eventType, types)
}

// WithdrawReset cancels a reset request that has not been executed yet.
//
// Deprecated: it is meant for outlog itself.
func WithdrawReset(ctx context.Context, tx outbox.Execer, id int64, now time.Time) (bool, error) {
	return consumerstate.WithdrawReset(ctx, tx, id, now)
}
