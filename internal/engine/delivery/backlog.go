package delivery

import (
	"context"
	"time"

	"outlog/internal/base/received"
	"outlog/internal/base/retry"
	"outlog/internal/engine/parked"
	"outlog/store"
)

// CountLimit caps the counts of events, so that their cost does not grow with a backlog. A count of
// CountLimit+1 means "more than CountLimit".
const CountLimit = 10_000

// Backlog describes the unread and the parked events of a consumer or relay. Call ReadParked to
// fill it, and then ReadLag to add the unread events. The counts of parked events stop at
// CountLimit+1 for each state.
type Backlog struct {
	// LagEvents counts the unread events of the types that the consumer subscribes to. LagSeconds
	// is the age of the oldest, or 0 if there is none.
	LagEvents  int64   `json:"lag_events"`
	LagSeconds float64 `json:"lag_seconds"`

	// Parked counts the events that wait for a retry, or for an earlier
	// event. It excludes the Dead events, which wait for an operator.
	Parked int64 `json:"parked"`
	Dead   int64 `json:"dead"`

	// DelaySeconds is the age of the oldest undelivered event; see Delay. ReadLag sets it.
	DelaySeconds float64 `json:"delay_seconds,omitempty"`

	// Due counts the waiting and failing events. ReadLag sets it.
	Due int64 `json:"waiting,omitempty"`
	// Waiting counts the events in the state Waiting, including InFlight.
	// ReadLag sets it.
	Waiting int64 `json:"untried,omitempty"`
	// Failing counts the events that have failed and will be retried.
	Failing int64 `json:"failing,omitempty"`

	// OldestFailure is the event that an operator should fix first: the first dead event in the
	// log, or else LongestFailing.
	OldestFailure *FailedEvent `json:"oldest"`

	// Scheduled counts the timers of the consumer's types. ReadTimers sets it.
	Scheduled int64 `json:"delayed_events,omitempty"`
	// NextDue is when the first of those is due, or zero. ReadTimers sets it.
	NextDue time.Time `json:"next_due,omitzero"`
	// InFlight counts the waiting events that are Running. ReadLag sets it.
	InFlight int64 `json:"running_events,omitempty"`
	// InFlightAgain counts the failing events that are Running. ReadLag sets it.
	InFlightAgain int64 `json:"-"`

	// LongestFailing is the event that has been failing the longest, or nil.
	LongestFailing *FailedEvent `json:"-"`
	// TypicalFailing and TypicalDead are a failing and a dead event with the most common error, or
	// nil. They point to LongestFailing and OldestFailure if those events have that error.
	TypicalFailing, TypicalDead *FailedEvent `json:"-"`

	// FinishedOrParkedAhead counts such events after the cursor. ReadLag sets it.
	FinishedOrParkedAhead int64 `json:"-"`

	// IsInterrupted tells ReadLag that events were in flight when the consumer's process ended. They
	// are no longer running.
	IsInterrupted bool `json:"-"`
}

// JobCounts is how people are shown a backlog. Each event is in one of the counts.
type JobCounts struct{ Waiting, Running, Failing int64 }

// Jobs returns the counts for people. ReadLag must have been called.
func (b Backlog) Jobs() JobCounts {
	return JobCounts{
		Waiting: WithoutRunning(b.Waiting, b.InFlight),
		Running: b.InFlight + b.InFlightAgain,
		Failing: WithoutRunning(b.Failing, b.InFlightAgain),
	}
}

// WithoutRunning returns how many of some events are not running. A count that has reached its limit stays there.
func WithoutRunning(count, running int64) int64 {
	if count > CountLimit {
		return count
	}
	return count - running
}

// FailedEvent is a failing or dead event.
type FailedEvent struct {
	EventID       string `json:"event_id"`
	Position      int64  `json:"position"`
	AggregateType string `json:"aggregate_type"`
	AggregateID   string `json:"aggregate_id"`
	State         string `json:"state"` // dead, retrying, running or delayed
	Attempts      int    `json:"attempts"`
	// Error is the first line of the last error.
	Error string `json:"error"`
	// Since is when a dead event died, or when a failing event first failed.
	Since time.Time `json:"since"`

	// Summary is the last error in one line. It may quote the receiver, so it must not be logged.
	Summary     string `json:"-"`
	Fingerprint string `json:"-"`
	IsUnrouted  bool   `json:"-"` // See parked.IsUnrouted.
	IsSetAside  bool   `json:"-"` // See parked.IsSetAside.
}

// ReadParked replaces b by the parked events of a consumer or relay, and returns how many are in
// each state. Every query has a limit, so the cost does not grow with the number of events.
func (b *Backlog) ReadParked(ctx context.Context, q store.Querier, consumer string) (map[parked.State]int64, error) {
	type result struct {
		backlog Backlog
		counts  map[parked.State]int64
	}

	found, err := cached(q, cacheKey{"parked", consumer}, func() (r result, err error) {
		r.counts, err = r.backlog.readParked(ctx, q, consumer)
		return r, err
	})
	*b = found.backlog
	return found.counts, err
}

func (b *Backlog) readParked(ctx context.Context, q store.Querier, consumer string) (map[parked.State]int64, error) {
	const countInState = `SELECT count(*) FROM (SELECT 1 ` + fromParkedInState + `)`

	counts := map[parked.State]int64{}
	for _, state := range ParkedStates {
		var n int64
		if err := q.QueryRowContext(ctx, countInState, consumer, state, CountLimit+1).Scan(&n); err != nil {
			return nil, err
		}
		counts[state] = n
		if state != parked.Dead {
			b.Parked += n
		}
	}

	if b.Parked > 0 {
		if err := b.readFailing(ctx, q, consumer); err != nil {
			return nil, err
		}
	}

	b.OldestFailure = b.LongestFailing
	b.Dead = counts[parked.Dead]
	if b.Dead > 0 {
		if err := b.readDead(ctx, q, consumer); err != nil {
			return nil, err
		}
	}
	return counts, nil
}

// readDead picks two dead events to show to an operator: the first in the log (OldestFailure), and
// one with the most common error (TypicalDead).
func (b *Backlog) readDead(ctx context.Context, q store.Querier, consumer string) (err error) {
	b.OldestFailure, err = readFailedEvent(ctx, q, "failed_at", fromDead+` ORDER BY position`, consumer)
	if err != nil {
		return err
	}
	b.TypicalDead, err = readTypicalFailure(ctx, q, consumer, Dead, b.OldestFailure, maxErrorsCompared)
	if err != nil {
		return err
	}

	// One change of types sets many events aside, and those must not hide an error.
	if b.TypicalDead != nil && b.TypicalDead.IsSetAside && b.Dead > maxErrorsCompared {
		b.TypicalDead, err = readTypicalFailure(ctx, q, consumer, Dead, b.OldestFailure, CountLimit)
	}
	return err
}

// ParkedStates lists the states of parked events.
var ParkedStates = []parked.State{parked.Blocked, parked.Dead, parked.Delayed, parked.Retrying, parked.Running}

// fromParkedInState selects up to ?3 parked events of consumer ?1 in state ?2, in the order in
// which they are due.
const fromParkedInState = `
	FROM outlog_parked INDEXED BY outlog_parked_due
	WHERE consumer = ?1 AND state = ?2
	ORDER BY next_attempt_at
	LIMIT ?3`

// These clauses select the dead and the failing events of the consumer ?1.
const (
	fromDead    = ` FROM outlog_parked WHERE consumer = ?1 AND state = 'dead'`
	fromFailing = ` FROM outlog_parked INDEXED BY outlog_parked_failing WHERE consumer = ?1 AND failing_since > 0`
)

// readFailing counts the failing events, and picks two to show to an operator: the one that has
// failed the longest, and one with the most common error.
func (b *Backlog) readFailing(ctx context.Context, q store.Querier, consumer string) (err error) {
	const countFailing = `SELECT count(*) FROM (SELECT 1` + fromFailing + ` LIMIT ?2)`

	if err := q.QueryRowContext(ctx, countFailing, consumer, CountLimit+1).Scan(&b.Failing); err != nil {
		return err
	}
	if b.Failing == 0 {
		return nil
	}

	b.LongestFailing, err = readFailedEvent(ctx, q, "failing_since", fromFailing+` ORDER BY failing_since`, consumer)
	if err != nil {
		return err
	}

	b.TypicalFailing, err = readTypicalFailure(ctx, q, consumer, Failing, b.LongestFailing, maxErrorsCompared)
	return err
}

// readTypicalFailure picks an example of a consumer's most common error, among its newest sampleSize
// events in the state Failing or Dead. Errors are the same if their fingerprints are. It prefers
// oldest, the first event in that state, if no error is more common than that event's. Being set
// aside does not count as an error.
func readTypicalFailure(
	ctx context.Context, q store.Querier, consumer string, state State, oldest *FailedEvent, sampleSize int,
) (*FailedEvent, error) {
	if oldest == nil {
		return nil, nil
	}

	selectNewest := `SELECT event_id, fingerprint` + fromFailing + ` ORDER BY failing_since DESC`
	if state == Dead {
		selectNewest = `SELECT event_id, fingerprint` + fromDead + ` ORDER BY position DESC`
	}
	query := `
		SELECT id, fingerprint
		FROM (
			SELECT min(event_id) AS id, fingerprint
			FROM (` + selectNewest + ` LIMIT ?2)
			GROUP BY fingerprint
			ORDER BY count(*) DESC, fingerprint = ?3 DESC
			LIMIT ?2)
		WHERE NOT (SELECT ` + parked.IsSetAside + ` FROM outlog_parked WHERE consumer = ?1 AND event_id = id)
		LIMIT 1`

	var id, fingerprint string
	result := q.QueryRowContext(ctx, query, consumer, sampleSize, oldest.Fingerprint)
	found, err := store.Found(result, &id, &fingerprint)
	if err != nil {
		return nil, err
	}
	if !found || fingerprint == oldest.Fingerprint {
		return oldest, nil
	}

	const fromEvent = ` FROM outlog_parked WHERE consumer = ?1 AND event_id = ?2`
	return readFailedEvent(ctx, q, "failed_at", fromEvent, consumer, id)
}

// readFailedEvent returns the first failing or dead event that a query finds, or nil if there is
// none. fromClauses is that query's SQL from "FROM outlog_parked" on, and args are its arguments.
// sinceColumn names the column that becomes the event's Since.
func readFailedEvent(
	ctx context.Context, q store.Querier, sinceColumn, fromClauses string, args ...any,
) (*FailedEvent, error) {
	query := `
		SELECT event_id, position, aggregate_type, aggregate_id, state, attempts, last_error, fingerprint,
			` + parked.IsUnrouted + `, ` + parked.IsSetAside + `, ` + sinceColumn + fromClauses + `
		LIMIT 1`

	var event FailedEvent
	var since int64
	found, err := store.Found(q.QueryRowContext(ctx, query, args...),
		&event.EventID, &event.Position, &event.AggregateType, &event.AggregateID, &event.State,
		&event.Attempts, &event.Error, &event.Fingerprint, &event.IsUnrouted, &event.IsSetAside, &since)
	if err != nil {
		return nil, err
	}
	if !found {
		return nil, nil
	}

	event.AggregateID = received.AggregateID(event.AggregateID)
	event.Summary = parked.Summary(event.Error)
	event.Error = retry.FirstLine(event.Error)
	event.Since = time.UnixMicro(since).UTC()
	return &event, nil
}
