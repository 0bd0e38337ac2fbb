package health

import (
	"time"

	"outlog/consumer"
	"outlog/internal/base/observe"
	"outlog/internal/engine/dispatch"
)

// Facts are what one health check has read about a log and the node that owns it. A zero field
// means unknown or healthy.
type Facts struct {
	Now      time.Time
	Head     int64 // the position of the newest event
	Stopped  bool  // No process owns the log.
	Database Database
	Disk     Disk

	// BrokerError says why the stream's server is down.
	BrokerError string
	// BrokerRejected is true if that server is reachable, and rejects the connection.
	BrokerRejected bool
	// StreamReadOutage is set while consumers cannot read from the stream.
	StreamReadOutage Outage
	// Relay describes the relay, or the mirror.
	Relay RelayFacts
	// Upstream describes the relay to headquarters. Its Token is zero if there is no such relay.
	Upstream  RelayFacts
	Consumers []ConsumerFacts

	// PruningOutage is set while pruning fails with an error.
	PruningOutage Outage
	// PruningNotRunYet is true until this process has finished a round of pruning.
	PruningNotRunYet bool
	// PruningBlocker is set while a holder keeps expired events in the log.
	PruningBlocker       Outage
	PruningBlockerAdvice string

	// Crashes counts the processes that ended without a clean stop in the last hour.
	Crashes int

	// Gather sets the remaining fields.
	gathered Report // It comes from the registered reporters.
	runError error  // The node has stopped with this error.
	timedOut bool
}

// Outage is a problem that is still going on. Since is zero if there is none.
type Outage struct {
	Since time.Time
	Cause string
}

// Database is the state of the database as its owner sees it.
type Database struct {
	ReadError    error
	WriteError   error
	FailingSince time.Time

	// WriterHolder names the Update callback that is running, and so blocks all other writers.
	WriterHolder string
	// HolderIsOwn is true if that callback is outlog's own. Only a slow machine can then delay it.
	HolderIsOwn bool
	HolderSince time.Time

	WAL observe.WAL
	// Risks says why the file's location is unsafe.
	Risks []error
	// Damage is the damage that a query or a check has found. A *damage.Marker may be unconfirmed.
	Damage error
}

// Disk describes the free space and the disk budget of the database.
type Disk struct {
	// Free and Total are in bytes. Total is zero if they are not known.
	Free, Total int64
	// LeavesHeadroom is true if imports stop before the disk is full; see platform.Space.Headroom.
	LeavesHeadroom bool

	// BudgetExhausted describes the disk budget if it refuses appends, and BudgetLow if it soon
	// will. Otherwise they are empty.
	BudgetExhausted string
	BudgetLow       string
	// LimitedByFreeSpace is true if the free space limits the budget, and not Options.MaxDisk.
	LimitedByFreeSpace bool

	// LogBytes is the size of the database file.
	LogBytes int64
	// StreamBytes is the size of the embedded stream. It is only measured once the budget is low.
	StreamBytes int64
	// ReplicaBytes is the size of the replica's local copies. It is measured like StreamBytes.
	ReplicaBytes int64
	// UpgradeCopies has the paths of the log's copies from before migrations. They are only listed once the
	// budget is low.
	UpgradeCopies []string
	// RecordBytes is the size of the records that only the setting `forget` deletes. It is zero
	// unless they use a large part of MaxDisk.
	RecordBytes int64
	// FilledBySubscriptions is true if the records of subscriptions take most of MaxDisk.
	FilledBySubscriptions bool
}

// RelayFacts is the stored and the live state of a relay.
type RelayFacts struct {
	Relay
	Outage Outage

	// Removed is true if the program no longer has this relay, but the log still keeps events for
	// it.
	Removed bool
	// External is true if the relay publishes to a NATS server outside this process.
	External bool
	// NeedsOperator is true if the outage will not end without an operator's action.
	NeedsOperator bool
	// LossRisk says why other readers of the stream may miss messages.
	LossRisk string
	// Responses counts the responses from headquarters since the process started.
	Responses int64

	RelayLag
}

// ConsumerFacts is the stored and the live state of a consumer. Either part may be missing.
type ConsumerFacts struct {
	Consumer
	// Live is nil if no running program has the consumer.
	Live *consumer.Status
	// IsLiveAssumed is true if the program could not be asked, so that Live lacks its errors.
	IsLiveAssumed bool
	// Receiver is known only to the running program.
	Receiver dispatch.ReceiverState
	// Pending is set by ReadPending.
	Pending PendingWork
	Limit
	// RateInterval is the time between two attempts that the configured rate requires.
	RateInterval time.Duration
	// Trend is set by the Watch.
	Trend Trend
	// HasOriginal is true if the consumer has a CopyOf, which still exists.
	HasOriginal bool

	awaitsReplica bool // See AwaitReplica.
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

// RelayLag describes a relay that has events to publish.
type RelayLag struct {
	StalledFor time.Duration // The cursor has not moved for this long.
	OldestAge  time.Duration // The oldest unpublished event has waited for this long.
}
