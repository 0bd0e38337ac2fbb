package health

import (
	"time"

	"outlog/consumer"
	"outlog/store"
)

// Facts are what one health check has read about a log and the node that owns it. A zero field
// means unknown or healthy.
type Facts struct {
	Now      time.Time
	Head     int64 // It is the position of the newest event.
	Stopped  bool  // No process owns the log.
	Database Database
	Disk     Disk

	// BrokerError says why the stream's server is down.
	Broker string
	// StreamReadOutage is set while consumers cannot read from the stream.
	Source Spell
	// Relay describes the relay, or the mirror.
	Relay RelayFacts
	// Upstream describes the relay to headquarters. Its Token is zero if there is no such relay.
	Upstream  RelayFacts
	Consumers []ConsumerFacts

	// PruningOutage is set while pruning fails with an error.
	Pruning Spell
	// PruningNotRunYet is true until this process has finished a round of pruning.
	PruningUntried bool
	// PruningBlocker is set while a holder keeps expired events in the log.
	Unpruned       Spell
	UnprunedAdvice string

	// Crashes counts the processes that ended without a clean stop in the last hour.
	Deaths int

	// Gather sets the remaining fields.
	gathered Report // It comes from the registered reporters.
	runError error  // The node has stopped with this error.
	timedOut bool
}

// Outage is a problem that is still going on. Since is zero if there is none.
type Spell struct {
	Since time.Time
	Why   string
}

// Database is the state of the database as its owner sees it.
type Database struct {
	Unreadable error
	Unwritable error
	Since      time.Time

	// WriterHolder names the Update callback that is running, and so blocks all other writers.
	Holder string
	// HolderIsOwn is true if that callback is outlog's own. Only a slow machine can then delay it.
	OwnHolder   bool
	HolderSince time.Time

	WAL store.WAL
	// Risks says why the file's location is unsafe.
	Risks []error
	// Damage is the damage that a query or a check has found. A *damage.Marker may be unconfirmed.
	Damaged error
}

// Disk describes the free space and the disk budget of the database.
type Disk struct {
	// Free and Total are in bytes. Total is zero if they are not known.
	Free, Total int64

	// BudgetExhausted describes the disk budget if it refuses appends, and BudgetLow if it soon
	// will. Otherwise they are empty.
	Spent  string
	Narrow string
	// LimitedByFreeSpace is true if the free space limits the budget, and not Options.MaxDisk.
	IsLimit bool

	// LogBytes is the size of the database file.
	Log int64
	// StreamBytes is the size of the embedded stream. It is only measured once the budget is low.
	Stream int64
	// RecordBytes is the size of the records that only the setting `forget` deletes. It is zero
	// unless they use a large part of MaxDisk.
	Records int64
}

// RelayFacts is the stored and the live state of a relay.
type RelayFacts struct {
	Relay
	Outage Spell

	// Removed is true if the program no longer has this relay, but the log still keeps events for
	// it.
	Gone bool
	// NeedsOperator is true if the outage will not end without an operator's action.
	NeedsPerson bool
	// LossRisk says why other readers of the stream may miss messages.
	Risk string
	// Responses counts the responses from headquarters since the process started.
	Answers int64

	Stands
}

// ConsumerFacts is the stored and the live state of a consumer. Either part may be missing.
type ConsumerFacts struct {
	Consumer
	// Live is nil if no running program has the consumer.
	Live *consumer.Status
	// Pending is set by ReadPending.
	Waits PendingWork
	Limit
	// RateInterval is the time between two attempts that the configured rate requires.
	Interval time.Duration
	// Trend is set by the Watch.
	Trend Trend
}

// Limit has the settings of a target that affect its health. For other consumers it is zero.
type Limit struct {
	// MaxDelay is how old the oldest undelivered event may be. Zero means no limit.
	MaxDelay time.Duration
	// Patient means that the target never counts as stalled, so that only MaxDelay applies.
	Patient bool

	// SilentAfter is how long the target may go without a new event. Zero means no limit.
	SilentAfter time.Duration
	// Batch is the maximum number of events in a request, if each of them counts towards the rate.
	Batch int
}

// DefaultMaxDelay is how old a target's oldest undelivered event may be, unless max_delay is set.
const DefaultMaxDelay = 15 * time.Minute

// Stands describes a relay that has events to publish.
type Stands struct {
	Still time.Duration // The cursor has not moved for this long.
	Waits time.Duration // The oldest unpublished event has waited for this long.
}
