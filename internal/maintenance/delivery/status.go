package delivery

import (
	"context"
	"database/sql"
	"time"

	"outlog/internal/engine/parked"
	"outlog/outbox"
	"outlog/store"
)

// Reason says what a delivery waits for, or why it was not made. Package admin has the text and the
// operator's actions for each reason.
type Why int

// The reasons.
const (
	NoReason Why = iota // The event is delivered or given up.

	// A waiting or failing delivery has one of these reasons.

	Turn         // The event is due, and waits to be sent.
	EarlierEvent // An earlier event of its aggregate is unfinished.
	ItsTime      // Its not_before is still ahead.
	Backoff      // It has failed, and waits for its retry.
	Postponed    // The receiver has postponed it, or the relay tries other events first.
	Probe        // The consumer's circuit breaker has tripped.
	Paused       // The consumer is paused.
	Attempt      // An attempt is running or about to begin.
	Lease        // A worker holds the event.
	Interrupted  // The process ended during the attempt.
	NewProgram   // It waits for a program that knows its schema version.
	NotRunning   // It is due, but no process owns the log.
	Removed      // The process that owns the log does not run the consumer.
	Worker       // It is due at a pull target.

	// A dead delivery has one of these reasons.

	Person    // No further attempt is planned.
	Route     // A release has removed the route for its type.
	Missed    // It was appended while the program had no route for its type.
	Successor // A new tenant has taken the name of the event's tenant.

	// These reasons explain why an event was not sent at all.

	Filtered   // The target's `when` or a handler has skipped it.
	Superseded // A later event of its aggregate has replaced or cancelled it.
	Overtaken  // Its type was added after a newer event of its aggregate had been sent.
	LeftOut    // A reset passed it, or the consumer subscribed to its type only later.
	OtherType  // The consumer does not subscribe to its type, or started after it.

	// ReasonCount is the number of reasons.
	Reasons
)

// Standing is the state of a delivery with its reason.
type Standing struct {
	Is  State
	Why Why

	// Until is the end of the wait, for Scheduled, Backoff, Postponed, AwaitingProbe and Leased.
	Until time.Time
	// Since is the start of the attempt, for InFlight and Leased. It is zero if it is not known.
	Since time.Time
	// SupersededBy is the id of the later event, for Superseded.
	SupersededBy string
}

// IsRunning reports whether a worker, a receiver or a handler has the event, or is about to get it.
func (s Standing) IsRunning() bool { return s.Why == Attempt || s.Why == Lease }

// Label returns the state for display. Unlike State, it distinguishes running and delayed
// deliveries from other waiting ones.
func (s Standing) Label() string {
	switch {
	case s.Is == Waiting && s.IsRunning():
		return "running"
	case s.Is == Waiting && s.Why == ItsTime:
		return "delayed"
	}
	return string(s.Is)
}

// Facts are the inputs from which the Status of a delivery is derived.
type Facts struct {
	stateIfNotParked State
	skipReason       Why // It is set if stateIfNotParked is Skipped.
	row              parkedRow

	supersededBy string

	Paused    bool
	NextProbe time.Time

	// ReadFacts does not set the following fields. The caller may add them.

	NotBefore   time.Time // It is zero if an operator has ended the delay.
	LeasedUntil time.Time
	Stopped     bool // No process runs the consumer.
	Removed     bool // A process owns the log, but does not run the consumer.
}

// parkedRow is a delivery's row in outlog_parked. Its state is empty if the event is not parked.
type parkedRow struct {
	state           parked.State
	isFailing       bool
	awaitsNotBefore bool
	isUnrouted      bool // See RouteRemoved.
	isMissed        bool // See AppendedWithoutRoute.
	isOfPredecessor bool // See TenantReplaced.
	startedAt       int64
	nextAttemptAt   sql.Null[int64]
}

// parkedRowColumns are the columns that parkedRow.scanTargets receives.
const parkedRowColumns = `
	state,
	failing_since > 0,
	` + parked.AwaitsNotBefore + `,
	` + parked.IsUnrouted + `,
	` + parked.IsMissed + `,
	` + parked.IsOfPredecessor + `,
	iif(state IN ('retrying', 'delayed'), next_attempt_at, NULL),
	started_at`

func (r *parkedRow) scanTargets() []any {
	return []any{
		&r.state,
		&r.isFailing,
		&r.awaitsNotBefore,
		&r.isUnrouted,
		&r.isMissed,
		&r.isOfPredecessor,
		&r.nextAttemptAt,
		&r.startedAt,
	}
}

// stateByOutcome converts the state of a consumer.Outcome, for an event that is not parked.
var stateByOutcome = map[string]State{
	"pending":     Waiting,
	"applied":     Delivered,
	"skipped":     Skipped,
	"discarded":   GivenUp,
	"passed_over": NotSubscribed,
}

// ReadFacts reads the stored facts of a delivery to a consumer or relay. outcome is the State field
// of the delivery's consumer.Outcome.
func ReadFacts(
	ctx context.Context, q store.Querier, name, eventID string, position int64, outcome string,
) (Facts, error) {
	facts, err := readConsumerFacts(ctx, q, name)
	if err != nil {
		return facts, err
	}
	if facts.supersededBy, err = parked.SupersededBy(ctx, q, position); err != nil {
		return facts, err
	}

	facts.stateIfNotParked = stateByOutcome[outcome]
	if facts.stateIfNotParked == Skipped {
		const query = `
			SELECT CASE WHEN ` + isFilteredSQL + ` THEN ?3 WHEN ` + isOvertakenSQL + ` THEN ?4 ELSE ?5 END
			FROM (SELECT ?2 AS event_id) o`
		err = q.QueryRowContext(ctx, query, name, eventID, Filtered, Overtaken, LeftOut).Scan(&facts.skipReason)
		return facts, err
	}

	const query = `SELECT ` + parkedRowColumns + ` FROM outlog_parked WHERE consumer = ? AND event_id = ?`
	_, err = store.Found(q.QueryRowContext(ctx, query, name, eventID), facts.row.scanTargets()...)
	return facts, err
}

// AddDelay records whether the event of a waiting or failing delivery is superseded, or still waits
// for its not_before.
func (f *Facts) AddDelay(ctx context.Context, q store.Querier, name string, event *outbox.Record, now time.Time) error {
	delay, err := parked.Queue{Consumer: name}.CheckDelay(ctx, q, event, now)
	if err != nil {
		return err
	}

	f.supersededBy = delay.SupersededBy
	if delay.Left > 0 {
		f.NotBefore = event.DueAt()
	}
	return nil
}

// readConsumerFacts returns the facts that all deliveries of a consumer share.
func readConsumerFacts(ctx context.Context, q store.Querier, name string) (facts Facts, err error) {
	const query = `
		SELECT paused, iif(running, coalesce((SELECT next_probe_at FROM outlog_progress WHERE consumer = name), 0), 0)
		FROM outlog_consumers
		WHERE name = ?`

	var nextProbeAt int64
	_, err = store.Found(q.QueryRowContext(ctx, query, name), &facts.Paused, &nextProbeAt)
	facts.NextProbe = fromMicros(nextProbeAt)
	return facts, err
}

// Is returns the state of the delivery.
func (f Facts) Is() State {
	switch {
	case f.row.state == "":
		return f.stateIfNotParked
	case f.row.state == parked.Dead:
		return Dead
	case f.row.isFailing:
		return Failing
	}
	return Waiting
}

// StatusAt returns the state of the delivery and the reason for it, at the time now.
func (f Facts) At(now time.Time) Standing {
	status := Standing{Is: f.Is()}
	isUnsent := status.Is == Skipped || (status.Is == Waiting && f.row.state != parked.Running)

	switch {
	case f.supersededBy != "" && isUnsent:
		status = Standing{Is: Skipped, Why: Superseded, SupersededBy: f.supersededBy}
	case status.Is.IsOpen():
		status.Why, status.Until = f.waitReason(now)
		if status.IsRunning() && f.row.startedAt != 0 {
			status.Since = fromMicros(f.row.startedAt)
		}
	case status.Is == Dead && f.row.isUnrouted:
		status.Why = Route
	case status.Is == Dead && f.row.isMissed:
		status.Why = Missed
	case status.Is == Dead && f.row.isOfPredecessor:
		status.Why = Successor
	case status.Is == Dead:
		status.Why = Person
	case status.Is == Skipped:
		status.Why = f.skipReason
	case status.Is == NotSubscribed:
		status.Why = OtherType
	}
	return status
}

// waitReason returns what a waiting or failing delivery waits for, and until when if that is known.
// If several reasons apply, it prefers the event's own reasons to those of its whole consumer.
func (f Facts) waitReason(now time.Time) (Why, time.Time) {
	var noTime time.Time
	row := f.row
	nextAttemptAt := fromMicros(row.nextAttemptAt.V)

	switch {
	case f.LeasedUntil.After(now):
		return Lease, f.LeasedUntil
	case f.Removed:
		return Removed, noTime
	case f.NotBefore.After(now):
		return ItsTime, f.NotBefore
	case row.awaitsNotBefore && nextAttemptAt.After(now):
		return ItsTime, nextAttemptAt
	case row.state == parked.Blocked:
		return EarlierEvent, noTime
	case row.state == parked.Running && f.Stopped:
		return Interrupted, noTime
	case row.state == parked.Running:
		return Attempt, noTime
	case row.state == parked.Delayed && !row.nextAttemptAt.Valid:
		return NewProgram, noTime
	case f.Paused:
		return Paused, noTime
	case f.NextProbe.After(now) && f.NextProbe.After(nextAttemptAt):
		return Probe, f.NextProbe
	case nextAttemptAt.After(now) && row.isFailing:
		return Backoff, nextAttemptAt
	case nextAttemptAt.After(now):
		return Postponed, nextAttemptAt
	case f.Stopped:
		return NotRunning, noTime
	}
	return Turn, noTime
}
