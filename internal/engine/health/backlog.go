package health

import (
	"context"
	"database/sql"
	"time"

	"outlog/internal/base/retry"
	"outlog/internal/engine/parked"
	"outlog/outbox"
	"outlog/store"
)

// Backlog is the events after a cursor, and those before it that are parked. The counts of
// parked events stop at CountLimit+1 for each state.
type Backlog struct {
	LagEvents  int64   `json:"lag_events"`  // after the cursor, of the types it takes
	LagSeconds float64 `json:"lag_seconds"` // age of the oldest of them, 0: there is none
	Parked     int64   `json:"parked"`      // waiting for another attempt, for their time, or for an earlier event
	Dead       int64   `json:"dead"`        // waiting for a person
	// Waiting counts the events that are due and neither delivered nor dead. It is set only
	// together with LagEvents.
	Waiting int64 `json:"waiting,omitempty"`
	// Failing counts the waiting events that have failed and will be retried.
	Failing int64 `json:"failing,omitempty"`
	// Oldest is the first dead event in the log, else the first that failed and is
	// tried again, else null. Fix that one first.
	Oldest *Failed `json:"oldest"`
	// Later is how many of the parked events only wait for their time, and LaterFrom
	// the earliest of those times.
	Later     int64      `json:"later,omitempty"`
	LaterFrom *time.Time `json:"later_from,omitempty"`
	// Retried is the event that has been failing the longest, nil if there is none.
	Retried *Failed `json:"-"`
}

// Failed is an event that failed and was not applied yet.
type Failed struct {
	EventID       string    `json:"event_id"`
	Position      int64     `json:"position"`
	AggregateType string    `json:"aggregate_type"`
	AggregateID   string    `json:"aggregate_id"`
	State         string    `json:"state"` // dead, retrying, running, delayed
	Attempts      int       `json:"attempts"`
	Error         string    `json:"error"` // the last one's first line
	Since         time.Time `json:"since"` // when it died; of others, when they first failed
}

func (f *Failed) aggregate() string { return Printable(f.AggregateType + "/" + f.AggregateID) }

// readParked reads the parked events of a consumer or relay, and returns how many are in each
// state. records says whether the log has the columns of parked.HasRecords. Every query has a
// limit, so the cost does not grow with the number of events.
func (b *Backlog) readParked(ctx context.Context, q store.Querier, consumer string, records bool) (counts map[string]int64, err error) {
	counts = map[string]int64{}
	for _, state := range States {
		var n int64
		if err := q.QueryRowContext(ctx, `SELECT count(*) FROM (SELECT 1 `+InState+`)`, consumer, state, CountLimit+1).Scan(&n); err != nil {
			return nil, err
		}
		if counts[state] = n; state != parked.Dead {
			b.Parked += n
		}
	}
	if counts[parked.Delayed] > 0 {
		var later sql.Null[int64]
		if err := q.QueryRowContext(ctx, `SELECT count(*), min(next_attempt_at) FROM (SELECT next_attempt_at, last_error `+InState+`) WHERE last_error = ?4`,
			consumer, parked.Delayed, CountLimit+1, outbox.WaitsForTime).Scan(&b.Later, &later); err != nil {
			return nil, err
		}
		b.LaterFrom = NullTime(later)
	}
	if b.Parked > 0 {
		if err := b.readFailing(ctx, q, consumer, records); err != nil {
			return nil, err
		}
	}
	b.Oldest = b.Retried
	if b.Dead = counts[parked.Dead]; b.Dead > 0 {
		b.Oldest, err = firstFailed(ctx, q, `failed_at FROM outlog_parked WHERE consumer = ?1 AND state = 'dead' ORDER BY position`, consumer)
	}
	return counts, err
}

// States lists the states of parked events.
var States = []string{parked.Blocked, parked.Dead, parked.Delayed, parked.Retrying, parked.Running}

// InState selects up to ?3 parked events of consumer ?1 in state ?2, those due first.
const InState = `FROM outlog_parked INDEXED BY outlog_parked_due WHERE consumer = ?1 AND state = ?2 ORDER BY next_attempt_at LIMIT ?3`

// readFailing counts the events that have failed and will be retried, and reads the oldest.
func (b *Backlog) readFailing(ctx context.Context, q store.Querier, consumer string, records bool) (err error) {
	since, from := "failing_since", ` FROM outlog_parked INDEXED BY outlog_parked_failing WHERE consumer = ?1 AND failing_since > 0`
	if !records {
		since, from = "parked_at", ` FROM outlog_parked WHERE consumer = ?1 AND state IN ('retrying', 'running') AND attempts > 0`
	}
	if err := q.QueryRowContext(ctx, `SELECT count(*) FROM (SELECT 1`+from+` LIMIT ?2)`, consumer, CountLimit+1).Scan(&b.Failing); err != nil || b.Failing == 0 {
		return err
	}
	b.Retried, err = firstFailed(ctx, q, since+from+` ORDER BY `+since, consumer)
	return err
}

// firstFailed returns the first event of a query, or nil if there is none. rest is the query
// from its last column on, which becomes Since.
func firstFailed(ctx context.Context, q store.Querier, rest, consumer string) (*Failed, error) {
	var f Failed
	var at int64
	found, err := store.Found(q.QueryRowContext(ctx, `SELECT event_id, position, aggregate_type, aggregate_id, state, attempts, last_error, `+rest+` LIMIT 1`, consumer),
		&f.EventID, &f.Position, &f.AggregateType, &f.AggregateID, &f.State, &f.Attempts, &f.Error, &at)
	if err != nil || !found {
		return nil, err
	}
	f.Error, f.Since = retry.FirstLine(f.Error), time.UnixMicro(at).UTC()
	return &f, nil
}

// OldestPending returns the age of the first event after a cursor, 0 if there is none or the
// database cannot be read. Cost: one row.
func OldestPending(ctx context.Context, q store.Querier, cursor int64, now time.Time) time.Duration {
	var at int64
	if q.QueryRowContext(ctx, `SELECT created_at FROM outbox WHERE position > ? ORDER BY position LIMIT 1`, cursor).Scan(&at) != nil {
		return 0
	}
	return max(0, now.Sub(time.UnixMicro(at))) // the writer's clock may have been ahead
}

// NullTime converts a column of microseconds to UTC; NULL becomes nil.
func NullTime(micros sql.Null[int64]) *time.Time {
	if !micros.Valid {
		return nil
	}
	return known(time.UnixMicro(micros.V))
}
