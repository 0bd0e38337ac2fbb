package health

import (
	"context"
	"database/sql"
	"time"

	"outlog/internal/parked"
	"outlog/internal/retry"
	"outlog/outbox"
	"outlog/store"
)

// Backlog is the events after a cursor, and those before it that are parked.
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
	// Retried is the first event that failed and is tried again, null if there is
	// none.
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

// readParked reads the parked events of a consumer or relay, and returns how many events are
// in each state.
func (b *Backlog) readParked(ctx context.Context, q store.Querier, consumer string) (counts map[string]int64, err error) {
	counts = map[string]int64{}
	_, err = store.All(ctx, q, func(rows *sql.Rows, _ *struct{}) error {
		var state string
		var n int64
		err := rows.Scan(&state, &n)
		if counts[state] = n; state != parked.Dead {
			b.Parked += n
		}
		return err
	}, `SELECT state, count(*) FROM outlog_parked WHERE consumer = ? GROUP BY state`, consumer)
	if err != nil {
		return nil, err
	}
	b.Dead = counts[parked.Dead]
	if counts[parked.Delayed] > 0 {
		var later sql.Null[int64]
		if err := q.QueryRowContext(ctx, `SELECT count(*), min(next_attempt_at) FROM outlog_parked WHERE consumer = ? AND state = 'delayed' AND last_error = ?`,
			consumer, outbox.WaitsForTime).Scan(&b.Later, &later); err != nil {
			return nil, err
		}
		b.LaterFrom = NullTime(later)
	}
	// An event that runs for the first time, or waits for its time, has not failed.
	if b.Parked > 0 {
		if b.Retried, err = firstFailed(ctx, q, consumer, `state IN ('retrying', 'running', 'delayed') AND (attempts > 0 OR state = 'delayed') AND last_error <> ?2`); err != nil {
			return nil, err
		}
	}
	b.Oldest = b.Retried
	if b.Dead > 0 {
		b.Oldest, err = firstFailed(ctx, q, consumer, `state = 'dead' AND ?2 <> ''`)
	}
	return counts, err
}

// firstFailed returns the first event in the log that a consumer has set aside
// in one of these states, nil if there is none.
func firstFailed(ctx context.Context, q store.Querier, consumer, states string) (*Failed, error) {
	var f Failed
	var at int64
	found, err := store.Found(q.QueryRowContext(ctx, `SELECT event_id, position, aggregate_type, aggregate_id, state, attempts, last_error,
			CASE state WHEN 'dead' THEN failed_at ELSE parked_at END
		FROM outlog_parked WHERE consumer = ?1 AND `+states+` ORDER BY position LIMIT 1`, consumer, outbox.WaitsForTime),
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
