package consumer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"go.opentelemetry.io/otel/trace"

	"outlog/internal/base/platform"
	"outlog/internal/engine/dispatch"
	"outlog/internal/engine/parked"
	"outlog/outbox"
	"outlog/store"
)

// Start is where a consumer begins when it runs for the first time.
type Start struct {
	kind     startKind
	position int64
}

type startKind int

const (
	startUnset startKind = iota
	startBeginning
	startNow
	startAt
	startKept // at the cursor of a consumer that has run before
)

var (
	// Beginning starts with the oldest event the log holds.
	Beginning = Start{kind: startBeginning}
	// Now starts with the first event appended after the consumer first ran.
	Now = Start{kind: startNow}
)

// At starts with the first event after this position.
func At(position int64) Start { return Start{kind: startAt, position: position} }

// Options describes one consumer. Name, Start and Routes are required.
type Options struct {
	// Name identifies the consumer for ever: its cursor and inbox are kept
	// under it. 1 to 64 printable characters, spaces among them; not "relay" nor "relay:upstream".
	Name string
	// Start is where it begins when it runs for the first time.
	Start Start
	// Routes says what to do with events, one route per type. Events of other
	// types are passed over.
	Routes []Route
	// BatchRows bounds the events per transaction, 1 to 4096. 0: 512.
	BatchRows int
	// BatchTime bounds how long a batch holds up other writers, 1 ms to 1 s.
	// 0: 10 ms. At least one event is always done.
	BatchTime time.Duration
	// MaxAttempts is how often a failing event is tried before it is dead, 1 to 1000.
	// 0: 20, which with the default delays takes 40 minutes; with a Do route 25, which takes
	// three days. A handler whose service is down says so with Outage, which counts
	// no attempt. Nor does a plain error count while the events of 20 aggregates and more
	// fail and none succeeds.
	MaxAttempts int
	// The delay before the next attempt doubles with each one from BackoffMin to
	// BackoffMax, less up to a fifth at random. 0: 100 ms and 5 min, with a Do route 12 h;
	// BackoffMax is never less than BackoffMin.
	BackoffMin, BackoffMax time.Duration
	// OnDead says what a dead event does to the later ones of its aggregate:
	// Block (default) makes them wait for a redrive or discard, Skip lets them
	// go on, out of order.
	OnDead OnDead
	// Concurrency is how many external effects (Do) run at once, 1 to 1024.
	// 0: 8.
	Concurrency int
	// Rate limits the calls of Do handlers per second, from 0.00001 to 1,000,000. The calls
	// are evenly spaced, and retries count too. If zero, there is no limit.
	Rate float64
	// DueBy, when set, limits the consumer to one pass. It retries only the events that
	// were due by that time, which must have passed, so an event that fails waits for the next
	// Run. Unless it has Apply routes, it never backs off as a whole.
	DueBy time.Time
	// Room, when set, says how many more external effects may begin now, beside
	// Concurrency: what the workers that wait for them can take, for example. It is
	// called often, must not block, and counts an effect from the call of
	// its handler on. nil: only Concurrency limits them.
	Room func() int
	// RoomMade makes the consumer ask Room again at once. Without it, it asks within
	// Poll. A channel of capacity 1 and a send that does not wait are enough.
	RoomMade <-chan struct{}
	// OutOfProcess says that Do handlers only pass their events on, and the work is
	// done outside of this process: so the death of the process says nothing about
	// the events under way.
	OutOfProcess bool
	// HandlerTimeout ends the context of a Do handler, 1 ms to 24 h. 0: 30 s. An Apply
	// handler is only named in the log then. After ten times as long, and at least 5 min,
	// it is left behind: what it wrote is undone, and its event is dead. A command that
	// changes a consumer interrupts it after seconds.
	HandlerTimeout time.Duration
	// DrainTimeout is how long a stop waits for handlers and Clear, 1 ms to
	// 10 min. 0: 5 s. A reset waits six times as long for running Do handlers.
	DrainTimeout time.Duration
	// NewTypes says what a start does about event types that the consumer had no
	// route for when it last ran. 0: Refuse.
	NewTypes NewTypes
	// Clear undoes exactly the effects of events at positions above after, in
	// the transaction that resets the consumer. nil: it cannot be reset to an
	// earlier position.
	Clear func(ctx context.Context, tx *store.Tx, after int64) error
	// ClearAll says that Clear can only undo everything: resets go to the
	// beginning or nowhere, and nowhere once an event it has handled is pruned.
	ClearAll bool
	// Poll is the longest time without a look at the log, and at what people ask
	// for, 10 ms to 1 min. 0: 1 s. When nothing was committed since the last
	// look, the next follows within Poll of a commit, or after a minute.
	Poll time.Duration
	// TracerProvider makes a span of each call of a handler for an event that is
	// part of a trace. nil: none, but what a handler appends stays in the trace.
	TracerProvider trace.TracerProvider
	// Logger receives the consumer's messages. nil: slog.Default() receives warnings and
	// errors.
	Logger *slog.Logger
	// Failpoint, when set, is called at the named points of the consumer's
	// loop; an error fails the step. For tests only.
	Failpoint func(point string) error
}

// OnDead is what a dead event does to the later ones of its aggregate.
type OnDead int

const (
	Block OnDead = iota // they wait
	Skip                // they go on
)

// NewTypes is what becomes of the events of a new type that lie at or below the
// cursor of a consumer, so that it has passed over them.
type NewTypes int

const (
	// Refuse fails the start with ErrNewTypes.
	Refuse NewTypes = iota
	// FromNow leaves them out for good, unless the consumer is reset: it handles
	// the type from its cursor on. Admin lists and verify show what is left out.
	FromNow
)

func (d OnDead) String() string { return [...]string{"block", "skip"}[d] }

var (
	// ErrInvalidOption is returned for an option out of its range.
	ErrInvalidOption = errors.New("invalid option")
	// ErrNewTypes is returned at start when the consumer has routes for event
	// types that its last run did not have, so that events of those types may
	// lie at or below its cursor; the caller should start another consumer, reset this
	// one, or leave those events out with NewTypes: FromNow.
	ErrNewTypes = errors.New("consumer has routes for new event types")
	// ErrPruned is returned when a start position, or what a reset would have to
	// handle again, lies below the oldest event the log holds; the caller should
	// start at that one or later.
	ErrPruned = outbox.ErrPruned
)

func invalid(field string, value any, rng string) error {
	return fmt.Errorf("%w: %s = %v, must be %s", ErrInvalidOption, field, value, rng)
}

const maxConcurrency = 1024

func (o Options) withDefaults() (Options, error) {
	if !parked.IsConsumer(o.Name) {
		return o, invalid("Name", fmt.Sprintf("%q", o.Name), `1 to 64 printable characters, not "relay" nor "relay:upstream"`)
	}
	if o.Start.kind == startUnset || o.Start.position < 0 {
		return o, invalid("Start", "none", "consumer.Beginning, consumer.Now or consumer.At(position), from 0: where a consumer begins when it runs for the first time")
	}
	if len(o.Routes) == 0 {
		return o, invalid("Routes", "none", "at least one")
	}
	least := o.BackoffMin // as it was given
	attempts, longest := 20, 5*time.Minute
	if slices.ContainsFunc(o.Routes, func(r Route) bool { return r.external }) { // its service may be down for a weekend
		attempts, longest = 25, 12*time.Hour
	}
	err := cmp.Or(
		platform.Option("BatchRows", &o.BatchRows, 512, 1, 4096),
		platform.Option("MaxAttempts", &o.MaxAttempts, attempts, 1, 1000),
		platform.Option("Concurrency", &o.Concurrency, 8, 1, maxConcurrency),
		platform.Option("BatchTime", &o.BatchTime, 10*time.Millisecond, time.Millisecond, time.Second),
		platform.Option("BackoffMin", &o.BackoffMin, 100*time.Millisecond, time.Millisecond, time.Hour),
		platform.Option("BackoffMax", &o.BackoffMax, max(longest, least), least, 24*time.Hour),
		platform.Option("HandlerTimeout", &o.HandlerTimeout, 30*time.Second, time.Millisecond, 24*time.Hour),
		platform.Option("DrainTimeout", &o.DrainTimeout, 5*time.Second, time.Millisecond, 10*time.Minute),
		platform.Option("Poll", &o.Poll, time.Second, 10*time.Millisecond, time.Minute),
	)
	if err != nil {
		return o, fmt.Errorf("%w: %w", ErrInvalidOption, err)
	}
	if o.Rate != 0 && !(o.Rate >= 1e-5 && o.Rate <= 1e6) {
		return o, invalid("Rate", o.Rate, "0, or from 0.00001 to 1000000 calls per second")
	}
	if o.OnDead != Block && o.OnDead != Skip {
		return o, invalid("OnDead", int(o.OnDead), "Block or Skip")
	}
	if o.NewTypes != Refuse && o.NewTypes != FromNow {
		return o, invalid("NewTypes", int(o.NewTypes), "Refuse or FromNow")
	}
	o.Logger = platform.LoggerOption(o.Logger)
	return o, nil
}

func (o *Options) policy() dispatch.Policy {
	return dispatch.Policy{MaxAttempts: o.MaxAttempts, BackoffMin: o.BackoffMin, BackoffMax: o.BackoffMax}
}
