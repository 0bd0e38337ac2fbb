// Package rules decides when a problem becomes an incident, and when to send a notification. It is
// a pure state machine: it runs no SQL, reads no clock, and has no texts for people.
//
//	facts ─► causes ─► incidents ─► messages
//
// At each health check, every stage (a target, a source, the storage) reports its Facts. The table
// in Facts.Causes turns them into causes. Each cause has a Timer, and becomes visible in the status
// once it has held for long enough. A visible cause that has held for ConfirmTime opens an incident
// (incidents.go). A message reports how the incidents have changed since the last message
// (messages.go).
//
// Timers add up the monotonic time between checks, so setting the clock does not affect them.
//
// # Invariants, each with its test
//
//  1. A stage that could not be checked keeps its state (TestUncheckedStageKeepsItsState).
//  2. An incident ends only when the work that opened it is finished (TestRandomDays).
//  3. Every lasting outage causes one alarm, and a healthy node causes none (TestRandomDays,
//     TestScenarios).
//  4. Failures that are partial, grow or come in steps are reported as a user expects
//     (TestRandomDaysOfAUser).
package rules

import (
	"slices"
	"time"
)

const (
	// CheckInterval is the time between two regular health checks.
	CheckInterval = 5 * time.Second

	// ConfirmTime is how long any cause must hold to open an incident, so that blips are ignored.
	ConfirmTime = 10 * time.Second

	// StallTimeout is how long a stage may make no progress. It outlasts a receiver's deployment.
	StallTimeout = 30 * time.Second

	// SettleTime is how long an improvement must last before it is reported.
	SettleTime = time.Minute

	// LongFailureTime is how long failures may continue before they need attention. It allows for
	// about five retries.
	LongFailureTime = 5 * time.Minute

	// ManyFailures is a number of failed events that is more than bad luck. It is also the factor
	// by which an incident must grow to cause another message.
	ManyFailures = 10

	// FlapThreshold is how often an incident must occur to count as flapping. Twice may be chance.
	FlapThreshold = 3

	// FlapResetTime is how long an incident must keep its level to stop counting as flapping.
	FlapResetTime = time.Hour

	// RelapseAlarmDelay is how long a relapse of a flapping incident must last to cause an alarm.
	RelapseAlarmDelay = 15 * time.Minute
)

// Level says how urgent a problem is. Its value is the exit status of `outlog status --check`.
type Level int

// The levels, from best to worst.
const (
	OK       Level = iota // Nothing needs attention.
	Degraded              // Events flow, but something needs attention.
	Critical              // Writes fail, or a whole target or source is stalled.
)

// Topic groups the causes of one stage that share an incident.
type Topic string

// These topics are shared by several causes. Their values are stored.
const (
	FlowTopic      Topic = "flow"  // Events are not getting through. The incident lasts until they have.
	OperatorTopic  Topic = "aside" // Dead events or invalid rows wait for an operator.
	DiskSpaceTopic Topic = "room"  // The disk or the disk budget is running out.
)

func (t Topic) isAboutEvents() bool { return t == FlowTopic || t == OperatorTopic }

// Cause is a kind of problem. The saved State has copies of it, so its JSON is a stored format.
type Cause struct {
	Name string `json:"name"`
	// Topic is empty for a cause that is only displayed, and opens no incident.
	Topic Topic `json:"topic,omitempty"`
	Level Level `json:"level"`
	// VisibleAfter is how long the cause must hold before it is reported at its Level.
	VisibleAfter time.Duration `json:"after,omitempty"`
	// NeedsSuccess is true if only a success ends the cause's incident. Each success also restarts
	// the cause's timer.
	NeedsSuccess bool `json:"proof,omitempty"`
}

// These causes are derived from the counts in Facts. A stage reports all others itself, in
// Facts.Faults. The names are stored.
var (
	Stalled = Cause{
		Name:         "stalled",
		Topic:        FlowTopic,
		Level:        Critical,
		VisibleAfter: StallTimeout,
		NeedsSuccess: true,
	}
	AllFailing = Cause{
		Name:         "shut out",
		Topic:        FlowTopic,
		Level:        Critical,
		VisibleAfter: LongFailureTime,
		NeedsSuccess: true,
	}
	Failing       = Cause{Name: "failing", Topic: FlowTopic, Level: Degraded, VisibleAfter: LongFailureTime}
	Late          = Cause{Name: "late", Topic: FlowTopic, Level: Degraded}
	NeedsOperator = Cause{Name: "aside", Topic: OperatorTopic, Level: Degraded}

	// PausedWithBacklog opens no incident. When it becomes visible, a reminder is sent and its
	// timer restarts.
	PausedWithBacklog = Cause{Name: "withheld", VisibleAfter: 24 * time.Hour}
)

// Facts are what a health check has found out about one stage.
//
// A stage's backlog is its waiting and failing events. It excludes events that are dead or not yet
// due, and the events that those block. For a source, the counts are of rows instead of events.
type Facts struct {
	// Successes counts all successes of the stage. The rules only test whether it has changed.
	Successes int64

	// OldestWaitingID identifies the oldest event that is due or running and has not failed, or is
	// 0 if there is none. It may be any number that changes when another event becomes the oldest.
	OldestWaitingID int64
	// ReceiverDown is true if there is a backlog, and the receiver is unreachable or rate-limits
	// all requests.
	ReceiverDown bool
	// NewlyFailingAggregates counts the failing aggregates that began to fail after the last
	// success.
	NewlyFailingAggregates int64
	// Stuck counts the events that have failed, died or been blocked since the last success, and
	// are still in such a state.
	Stuck int64

	// Redriving is true while formerly dead events are being retried. They may die again.
	Redriving bool

	// AwaitsRun is true if a schedule's run was given up, and none of its later runs has succeeded yet.
	AwaitsRun bool
	// WithholdsRun is true if a schedule appends no run, because this stage is paused.
	WithholdsRun bool

	// Failing counts the events that will be retried, and Dead those that wait for an operator.
	Failing, Dead int64
	// FailingFor is the longest time for which any one event has been failing.
	FailingFor time.Duration
	// LongFailing counts the events that have each been failing for LongFailureTime.
	LongFailing int64
	// Late counts the unread events if the first of them is older than MaxDelay, and is otherwise
	// 0.
	Late int64

	// NewestBrokenTenant is when the latest of the tenants began to fail that have been broken for LongFailureTime, in Unix
	// microseconds, or 0. The rules only test whether it has risen.
	NewestBrokenTenant int64

	// OldestAge is the age of the backlog's oldest event, but at most the time since the last
	// resume.
	OldestAge time.Duration
	// FirstUndelivered is the lowest position in the backlog, or 0 if the backlog is empty.
	FirstUndelivered int64
	// FirstUnread is the lowest position in the backlog that has had no attempt, or 0.
	FirstUnread int64
	// Head is the newest position of the log.
	Head int64

	// Grace is added to the VisibleAfter of each cause that has one. It covers expected waits: the
	// interval of a rate limit, or how long the current attempt has been running.
	Grace time.Duration
	// LastAttemptFailed is true if the last attempt has failed or exceeded its timeout.
	LastAttemptFailed bool
	// AwaitsLongAttempt is true if an attempt is running that is expected to succeed despite that failure. It excuses
	// the lack of a success for as long as it runs.
	AwaitsLongAttempt bool

	MaxDelay time.Duration // Zero means no limit.
	Paused   bool
	Removed  bool // The stage has left the configuration, but the log still has its cursor.
	MayStall bool // The causes Stalled and AllFailing do not apply.

	// Faults are the causes that the stage has detected itself.
	Faults []Cause
}

// Causes returns the causes that hold: the stage's own faults, and those that its counts imply.
func (f Facts) Causes() []Cause {
	isActive := !f.Paused && !f.Removed
	mustMakeProgress := isActive && !f.MayStall
	// The failures of a single aggregate may be the fault of its event, so they are no stall.
	expectsSuccess := f.OldestWaitingID != 0 || f.ReceiverDown || f.NewlyFailingAggregates >= 2

	table := []struct {
		cause Cause
		holds bool
	}{
		{Stalled, mustMakeProgress && expectsSuccess},
		{AllFailing, mustMakeProgress && f.Stuck >= ManyFailures},
		{Failing, isActive && f.Failing > 0},
		{Late, isActive && f.MaxDelay > 0 && f.OldestAge > f.MaxDelay},
		{NeedsOperator, f.Dead > 0},
		{PausedWithBacklog, f.Paused && !f.Removed && (f.FirstUndelivered != 0 || f.WithholdsRun)},
	}

	causes := slices.Clone(f.Faults)
	for _, row := range table {
		if row.holds {
			causes = append(causes, row.cause)
		}
	}
	return causes
}

// Has reports whether a cause holds.
func (f Facts) Has(c Cause) bool { return slices.Contains(f.Causes(), c) }
