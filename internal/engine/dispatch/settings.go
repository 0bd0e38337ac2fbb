package dispatch

import (
	"context"
	"time"

	"outlog/outbox"
)

// Event is one event on its way to a Sender.
type Event struct {
	outbox.Record
	Attempts int       // failed ones so far
	FailedAt time.Time // when it last failed, by the store's clock; zero if it has not
	// FailingSince is when it first failed, and Waited the delay after its last failure.
	FailingSince time.Time
	LastDelay    time.Duration
	// WasThrottled says that the failure was a refusal which used no attempt, and Code is its status.
	WasThrottled bool
	Code         int
	Suspect      bool // it was in flight at several deaths of the process
}

// Sender makes the calls of a consumer.
type Sender interface {
	// Send delivers events, those of each aggregate in order, and gives up when ctx ends. Calls run
	// concurrently. Send may clear the payloads once it no longer needs them.
	Send(ctx context.Context, events []Event) Result
}

// Target supplies the settings of a dispatcher, which reads them for each call.
type Target interface {
	// Settings returns the same pointer until the settings change. It must not block.
	Settings() *Settings
	// Changed signals new settings. It may return nil.
	Changed() <-chan struct{}
}

// Settings say how a consumer's events are sent. They never change once a Target has returned them.
type Settings struct {
	Sender Sender
	// Receiver is a comparable value that changes when the calls go to another place. It may be nil.
	Receiver any
	Schedule
	// MultiTenant says that aggregates belong to tenants, which take turns; see tenants.go. Only its first value counts.
	MultiTenant bool
	// MaxBytes limits the payloads in flight: no call starts while they have so many, or have used up their
	// part of the budget (memory.go). With 0, neither applies.
	MaxBytes int
	// MaxLag is how long a success may wait for the checkpoints of other targets; see beat.go.
	MaxLag time.Duration
	// Capacity returns how many more calls the receiver can take now, and RoomMade signals that this has
	// grown. Both may be nil. With Room, each event has a row while it is in flight.
	Capacity      func() int
	CapacityFreed <-chan struct{}
	// Leased returns the ids of events that the receiver has had since an earlier run. Send only waits
	// for their results, so they are passed to it whatever the limits are. It may be nil.
	Leased func() []string
	// Resumed is called when an operator has resumed the consumer, before its next call. It must not
	// block, and may be nil.
	Resumed func()
	// Observe is called for each event of a call that has ended, and replaces the log lines about failed
	// events. It must not block, and may be nil.
	Observe func(Attempt)
	// Stopped says that no call may start.
	Stopped bool
}

// Settings makes fixed settings a Target.
func (s *Settings) Settings() *Settings { return s }

// Changed implements Target.
func (*Settings) Changed() <-chan struct{} { return nil }

// Now is a moment by both clocks. The store's clock may jump, so only stored times use it.
type Now struct{ Monotonic, Wall time.Time }

// mayShareBatch reports whether the lines that begin with two events may share a call. Retries are never mixed with
// untried events, because one of them may be why its batch was refused. Once refusals have made one wait
// long, it stays with those that it was last refused with, so that halving isolates it for good.
func (e *Event) mayShareBatch(other *Event) bool {
	if max(e.LastDelay, other.LastDelay) >= longest && (e.WasThrottled || other.WasThrottled) {
		return e.FailedAt.Equal(other.FailedAt)
	}
	return e.FailedAt.IsZero() == other.FailedAt.IsZero()
}
