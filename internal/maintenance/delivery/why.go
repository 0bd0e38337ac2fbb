package delivery

import (
	"context"
	"database/sql"
	"time"

	"outlog/internal/engine/parked"
	"outlog/outbox"
	"outlog/store"
)

// Why says what a delivery waits for, or why it was not made. Package admin has the words and the actions for each.
type Why int

// The reasons.
const (
	NoReason Why = iota // it is delivered or given up

	Turn         // it is due
	EarlierEvent // of its aggregate
	ItsTime      // in its not_before header
	Backoff      // after its own failure
	Postponed    // by its receiver, or while the relay tries other events
	Probe        // the whole consumer backs off
	Paused
	Attempt     // one is running or about to begin
	Lease       // a worker holds it
	Interrupted // its attempt has ended with its process
	NewProgram  // that knows its schema version
	NotRunning  // it is due, and no process owns the log
	Removed     // the process that owns the log does not run the consumer
	Worker      // it is due at a pull target

	Person    // it is dead
	Route     // it is dead, because a release has removed its route
	Missed    // it is dead, because it was appended while its route was absent
	Successor // it is dead, because a new tenant has taken the name of its own

	Filtered   // by the target's when, or by a handler
	Superseded // by a later event of its aggregate
	Overtaken  // its type was added after a newer event of its aggregate had been sent
	LeftOut    // by a reset, or by the types of that time
	OtherType  // or the consumer began after it

	// Reasons is their number.
	Reasons
)

// Standing is the state of a delivery with its reason.
type Standing struct {
	Is    State
	Why   Why
	Until time.Time // of ItsTime, Backoff, Postponed, Probe and Lease
	Since time.Time // of Attempt and Lease, if it is known

	SupersededBy string // of Superseded: an event id
}

// IsRunning reports whether a worker, a receiver or a handler has the event, or is about to get it.
func (s Standing) IsRunning() bool { return s.Why == Attempt || s.Why == Lease }

// Label returns the state for people, which tells running and delayed deliveries from waiting ones.
func (s Standing) Label() string {
	switch {
	case s.Is == Waiting && s.IsRunning():
		return "running"
	case s.Is == Waiting && s.Why == ItsTime:
		return "delayed"
	}
	return string(s.Is)
}

// Facts is what decides the standing of a delivery.
type Facts struct {
	unparked State // if it has no parked row
	leftOut  Why   // of Skipped
	row      row

	supersededBy string

	Paused    bool
	NextProbe time.Time
	// The caller may add these.
	NotBefore   time.Time // unless an operator has had the event sent now
	LeasedUntil time.Time
	Stopped     bool // no process runs the consumer
	Removed     bool // it is Stopped, although a process owns the log
}

// row is what the parked row of a delivery says. Its state is "" if there is none.
type row struct {
	state                                             parked.State
	failing, forTime, unrouted, missed, ofPredecessor bool
	startedAt                                         int64
	next                                              sql.Null[int64]
}

// rowColumns are the fields of a row, from outlog_parked.
const rowColumns = `state, failing_since > 0, ` + parked.AwaitsNotBefore + `, ` + parked.IsUnrouted + `, ` + parked.IsMissed + `, ` + parked.IsOfPredecessor + `, iif(state IN ('retrying', 'delayed'), next_attempt_at, NULL), started_at`

func (r *row) fields() []any {
	return []any{&r.state, &r.failing, &r.forTime, &r.unrouted, &r.missed, &r.ofPredecessor, &r.next, &r.startedAt}
}

// stateWithoutRow converts the states of a consumer.Outcome.
var stateWithoutRow = map[string]State{"pending": Waiting, "applied": Delivered, "skipped": Skipped, "discarded": GivenUp, "passed_over": NotSubscribed}

// ReadFacts reads the stored facts of a delivery to a consumer or relay. outcome is the state of its consumer.Outcome.
func ReadFacts(ctx context.Context, q store.Querier, name, eventID string, position int64, outcome string) (Facts, error) {
	f, err := factsOfConsumer(ctx, q, name)
	if err != nil {
		return f, err
	}
	if f.supersededBy, err = parked.SupersededBy(ctx, q, position); err != nil {
		return f, err
	}
	f.unparked = stateWithoutRow[outcome]
	if f.unparked == Skipped {
		err = q.QueryRowContext(ctx, `SELECT CASE WHEN `+isFiltered+` THEN ?3 WHEN `+isOvertaken+` THEN ?4 ELSE ?5 END FROM (SELECT ?2 AS event_id) o`,
			name, eventID, Filtered, Overtaken, LeftOut).Scan(&f.leftOut)
		return f, err
	}
	_, err = store.Found(q.QueryRowContext(ctx, `SELECT `+rowColumns+` FROM outlog_parked WHERE consumer = ? AND event_id = ?`, name, eventID), f.row.fields()...)
	return f, err
}

// AddDelay adds what an event's not_before means for its open delivery to a consumer or relay.
func (f *Facts) AddDelay(ctx context.Context, q store.Querier, name string, r *outbox.Record, now time.Time) error {
	delay, err := parked.Queue{Consumer: name}.CheckDelay(ctx, q, r, now)
	if err != nil {
		return err
	}

	f.supersededBy = delay.SupersededBy
	if delay.Left > 0 {
		f.NotBefore = r.DueAt()
	}
	return nil
}

// factsOfConsumer returns the facts that all deliveries of a consumer share.
func factsOfConsumer(ctx context.Context, q store.Querier, name string) (f Facts, err error) {
	var probe int64
	_, err = store.Found(q.QueryRowContext(ctx, `SELECT paused, iif(running, coalesce((SELECT next_probe_at FROM outlog_progress WHERE consumer = name), 0), 0)
		FROM outlog_consumers WHERE name = ?`, name), &f.Paused, &probe)
	f.NextProbe = instant(probe)
	return f, err
}

// Is returns the state of the delivery.
func (f Facts) Is() State {
	switch {
	case f.row.state == "":
		return f.unparked
	case f.row.state == parked.Dead:
		return Dead
	case f.row.failing:
		return Failing
	}
	return Waiting
}

// At returns the standing of the delivery at a time.
func (f Facts) At(now time.Time) Standing {
	s := Standing{Is: f.Is()}
	isUnsent := s.Is == Skipped || (s.Is == Waiting && f.row.state != parked.Running)
	switch {
	case f.supersededBy != "" && isUnsent:
		s = Standing{Is: Skipped, Why: Superseded, SupersededBy: f.supersededBy}
	case s.Is.IsOpen():
		s.Why, s.Until = f.whyOpen(now)
		if s.IsRunning() && f.row.startedAt != 0 {
			s.Since = instant(f.row.startedAt)
		}
	case s.Is == Dead && f.row.unrouted:
		s.Why = Route
	case s.Is == Dead && f.row.missed:
		s.Why = Missed
	case s.Is == Dead && f.row.ofPredecessor:
		s.Why = Successor
	case s.Is == Dead:
		s.Why = Person
	case s.Is == Skipped:
		s.Why = f.leftOut
	case s.Is == NotSubscribed:
		s.Why = OtherType
	}
	return s
}

// whyOpen returns what a waiting or failing delivery waits for. Of several reasons it returns the one that
// is closest to the event.
func (f Facts) whyOpen(now time.Time) (Why, time.Time) {
	var none time.Time
	r := f.row
	next := instant(r.next.V)
	switch {
	case f.LeasedUntil.After(now):
		return Lease, f.LeasedUntil
	case f.Removed:
		return Removed, none
	case f.NotBefore.After(now):
		return ItsTime, f.NotBefore
	case r.forTime && next.After(now):
		return ItsTime, next
	case r.state == parked.Blocked:
		return EarlierEvent, none
	case r.state == parked.Running && f.Stopped:
		return Interrupted, none
	case r.state == parked.Running:
		return Attempt, none
	case r.state == parked.Delayed && !r.next.Valid:
		return NewProgram, none
	case f.Paused:
		return Paused, none
	case f.NextProbe.After(now) && f.NextProbe.After(next):
		return Probe, f.NextProbe
	case next.After(now) && r.failing:
		return Backoff, next
	case next.After(now):
		return Postponed, next
	case f.Stopped:
		return NotRunning, none
	}
	return Turn, none
}
