package health

import (
	"time"

	"outlog/consumer"
	"outlog/store"
)

// Facts are what one check has read about a log and the node that owns it. A zero field means
// unknown or healthy.
type Facts struct {
	Now      time.Time
	Head     int64 // the position of the newest event
	Stopped  bool  // no process owns the log
	Database Database
	Disk     Disk
	Broker   string // why the stream's server is down
	Source   Spell  // why consumers do not read from the stream
	// Relay describes the relay, or the mirror.
	Relay RelayFacts
	// Upstream is the relay to headquarters; with a zero Token there is none.
	Upstream       RelayFacts
	Consumers      []ConsumerFacts
	Pruning        Spell
	PruningUntried bool  // it has had no round since the start
	Unpruned       Spell // why expired events stay in the log
	UnprunedAdvice string
	// Deaths is how often the process ended without an orderly stop in the last hour.
	Deaths int

	report   Report // of the other stages; Gather sets it
	runError error  // with which the node has stopped; Gather sets it
	slow     bool   // the check ran out of time
}

// Spell is trouble that lasts.
type Spell struct {
	Since time.Time // zero: there is none
	Why   string
}

// Database is the state of the database as its owner sees it.
type Database struct {
	Unreadable  error // why it cannot be read
	Unwritable  error // why writes fail
	Since       time.Time
	Holder      string // Update callback that has the writer
	OwnHolder   bool   // that callback is outlog's own, so only a slow machine can delay it
	HolderSince time.Time
	WAL         store.WAL
	Risks       []error // dangers of its location
	Damaged     error   // what a query or a check has found; a *damage.Marker may be only a suspicion
}

// Disk is the room on the disk of the database.
type Disk struct {
	Free, Total int64  // bytes; a zero Total: not known
	Spent       string // why the disk budget refuses appends
	Narrow      string // why it will soon
	IsLimit     bool   // the free space limits the budget, and not Options.MaxDisk
	Log         int64  // the size of the database
	Stream      int64  // the size of the embedded stream, once the budget is narrow
	Records     int64  // the size of the records that only forget deletes, if it is a large part of MaxDisk
}

// RelayFacts is the stored and the live state of a relay.
type RelayFacts struct {
	Relay
	Outage      Spell
	Gone        bool   // the program has no such relay any more, and the log still keeps events for it
	NeedsPerson bool   // the outage ends when a person has decided
	Risk        string // why other readers of the stream may miss messages
	Answers     int64  // of headquarters, since the start
	Stands
}

// ConsumerFacts is a consumer in the database, in the program, or in both.
type ConsumerFacts struct {
	Consumer
	Live  *consumer.Status // nil if no running program has it
	Waits Waits            // set by ReadWaits
	Limit
	Interval time.Duration // between two attempts, because of its rate
	Trend    Trend         // set by the Watch
}

// Limit is how late and how silent a target may be. A consumer that is no target has the zero value.
type Limit struct {
	MaxDelay time.Duration // 0: no limit
	Patient  bool          // MaxDelay replaces the rule for stalls

	SilentAfter time.Duration // 0: no limit
	Batch       int           // most events in a call, each of which counts for its rate
}

// DefaultMaxDelay is how old a target's oldest undelivered event may be, unless max_delay is set.
const DefaultMaxDelay = 15 * time.Minute

// Stands describes a relay that has events to publish.
type Stands struct {
	Still time.Duration // for how long it has not moved
	Waits time.Duration // how long its oldest event has waited
}
