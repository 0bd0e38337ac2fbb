package health

import (
	"time"

	"outlog/consumer"
	"outlog/store"
)

// Facts describe a log, and the node that owns it, at one moment. A zero field means unknown
// or healthy.
type Facts struct {
	Now      time.Time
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
	Unpruned       Spell // why expired events stay in the log
	UnprunedAdvice string
	// Deaths is how often the process ended without an orderly stop in the last hour.
	Deaths int
}

// Spell is trouble that lasts.
type Spell struct {
	Since time.Time // zero: there is none
	Why   string
}

// lasts reports whether trouble has lasted for at least d.
func (s Spell) lasts(now time.Time, d time.Duration) bool {
	return !s.Since.IsZero() && now.Sub(s.Since) >= d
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
	Damaged     error   // what a query or a check has found
}

// Disk is the room on the disk of the database.
type Disk struct {
	Free, Total int64  // bytes; a zero Total: not known
	Spent       string // why Options.MaxDisk refuses appends
	Narrow      string // why it will soon
	Log         int64  // the size of the database
	Records     int64  // the size of the records that only forget deletes, if it is a large part of MaxDisk
}

// RelayFacts is the stored and the live state of a relay.
type RelayFacts struct {
	Relay
	Outage      Spell
	Gone        bool   // the program has no such relay any more, and the log still keeps events for it
	NeedsPerson bool   // the outage ends when a person has decided
	Risk        string // why other readers of the stream may miss messages
	Stands
}

// ConsumerFacts is a consumer in the database, in the program, or in both.
type ConsumerFacts struct {
	Consumer
	Live  *consumer.Status // nil if no running program has it
	Waits Waits            // set by ReadWaits
	Limit
	Trend Trend // set by Watch.Follow
}

// Limit is how late a target may be. A consumer that is no target has the zero value.
type Limit struct {
	MaxDelay time.Duration // 0: no limit
	Patient  bool          // MaxDelay replaces the rule for stalls
}

// Stands says that a relay has events to publish and makes no progress.
type Stands struct {
	Still time.Duration // for how long it has not moved
	Waits time.Duration // how long its oldest event has waited
}
