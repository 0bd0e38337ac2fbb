// Package rules is outlog's model of trouble. It has no SQL, no clock and no English.
//
//	facts ─► causes ─► incidents ─► messages
//
// Each stage (a target, a source, the storage) reports the same Facts. One table, in this file,
// turns them into causes. A cause that lasts opens an incident (judge.go), and a message is the
// difference between the incidents and what was last told (tell.go).
//
// Time is a stopwatch that each check advances, so setting the clock changes nothing.
//
// # Invariants, each with its test
//
//  1. A check that could not look changes nothing (TestBlindCheckChangesNothing).
//  2. An incident ends only when the work that opened it is finished (TestRandomDays).
//  3. Every lasting outage has one alarm, and a healthy life has none (TestRandomDays, TestScenarios).
//  4. Trouble that is partial, grows or comes in steps is told as a user expects (TestRandomDaysOfAUser).
package rules

import (
	"slices"
	"time"
)

// The constants of the model.
const (
	Check     = 5 * time.Second  // between two checks
	Confirm   = 10 * time.Second // a cause opens no incident sooner, so that blips are ignored
	Patience  = 30 * time.Second // outlasts a deployment of the receiver
	Settle    = time.Minute      // good news must last this long
	Long      = 5 * time.Minute  // about five retries
	Many      = 10               // more than bad luck
	Flaps     = 3                // twice may be chance
	FlapQuiet = time.Hour        // a flapping incident must keep its level this long to count as steady
	FlapLasts = 15 * time.Minute // a relapse of a flapping incident is told once it has lasted this long
)

// Level says how urgent trouble is. Its value is the exit status of `outlog status --check`.
type Level int

// The levels, from best to worst.
const (
	OK       Level = iota // nothing needs attention
	Degraded              // events flow, but something needs attention
	Critical              // writes fail, or a whole target or source stands still
)

// Topic groups the causes of one stage that share an incident.
type Topic string

// The topics that several causes have.
const (
	Flow     Topic = "flow"  // work does not get done; the incident lasts until that work is finished
	SetAside Topic = "aside" // work waits for a person
	Room     Topic = "room"  // on the disk
)

// Cause is a kind of trouble. The saved state has copies of it, so the keys are a stored format.
type Cause struct {
	Name  string        `json:"name"`
	Topic Topic         `json:"topic,omitempty"` // "": it is only shown, and opens no incident
	Level Level         `json:"level"`
	After time.Duration `json:"after,omitempty"` // how long it must hold before it shows
	// Proof says that only a success ends it. A success also restarts its timer.
	Proof bool `json:"proof,omitempty"`
}

// The causes that follow from the counts in Facts. All others are faults, which a stage reports itself.
var (
	Stalled = Cause{Name: "stalled", Topic: Flow, Level: Critical, After: Patience, Proof: true}
	ShutOut = Cause{Name: "shut out", Topic: Flow, Level: Critical, After: Long, Proof: true}
	Failing = Cause{Name: "failing", Topic: Flow, Level: Degraded, After: Long}
	Late    = Cause{Name: "late", Topic: Flow, Level: Degraded}
	Aside   = Cause{Name: "aside", Topic: SetAside, Level: Degraded}
	// Withheld opens no incident. When it shows, a reminder is sent, and its time begins again.
	Withheld = Cause{Name: "withheld", After: 24 * time.Hour}
)

// Facts are what a check has found out about a stage. Its backlog is the items that wait or fail,
// without those that are set aside, not yet due, or behind either.
type Facts struct {
	Done int64 // successes, ever

	// Waiting identifies the oldest item that is due or running and has not failed; 0 if there is none.
	Waiting int64
	// Refused says that there is a backlog, and that the receiver is unreachable or limiting.
	Refused bool
	// Fresh counts the aggregates that began to fail since the last success, and still do.
	Fresh int64
	// Stuck counts the items that have failed, died or been blocked since the last success, and remain so.
	Stuck int64

	// Retrying says that items which were set aside are being tried again, so they may come back.
	Retrying bool

	Failing, Aside int64
	FailingFor     time.Duration // of the item that has been failing the longest
	Lasting        int64         // the items that have each been failing for Long
	Late           int64         // the items that have not had their turn, if the first of them is older than MaxDelay

	Age    time.Duration // of the oldest item of the backlog, since the last resume at most
	Floor  int64         // the lowest position in the backlog; 0 if it is empty
	Unread int64         // the lowest position in the backlog that has not had its turn; 0 if there is none
	Head   int64         // the newest position

	// Grace is added to the waits of the table: the interval of a rate, or how long an attempt has run.
	Grace time.Duration
	// Failed says that the last attempt has failed or overrun its time. Otherwise a grace lasts as long as its
	// timer, because an attempt ends a moment before its success is counted.
	Failed bool

	MaxDelay time.Duration // 0: no limit
	Paused   bool
	Removed  bool // from the configuration, but not from the log
	Patient  bool // its backlog may stand still

	Faults []Cause
}

// Causes is the table from facts to causes.
func (f Facts) Causes() []Cause {
	active := !f.Paused && !f.Removed
	urgent := active && !f.Patient
	table := []struct {
		cause Cause
		holds bool
	}{
		{Stalled, urgent && (f.Waiting != 0 || f.Refused || f.Fresh >= 2)},
		{ShutOut, urgent && f.Stuck >= Many},
		{Failing, active && f.Failing > 0},
		{Late, active && f.MaxDelay > 0 && f.Age > f.MaxDelay},
		{Aside, f.Aside > 0},
		{Withheld, f.Paused && !f.Removed && f.Floor != 0},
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
