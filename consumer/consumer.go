package consumer

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"outlog/internal/base/observe"
	"outlog/internal/base/platform"
	"outlog/internal/base/retry"
	"outlog/internal/engine/parked"
	"outlog/outbox"
	"outlog/store"
)

// Consumer applies the events of a log, each once, in order per aggregate.
type Consumer struct {
	db     *store.DB
	log    *outbox.Log
	source Source
	opts   Options
	routes routes
	queue  parked.Queue
	tracer *observe.Tracer // nil: no spans

	// Of the goroutine in Run:
	mark        bool         // the next batch marks its events instead of handling them; see suspect.go
	marked      []string     // ids of the events that it has marked, handled one by one
	full        bool         // the last batch lacked room for an external effect
	logsTurn    bool         // the next batch leaves parked events alone
	logsSlot    bool         // of an odd number of slots, the log gets the extra one
	passed      int          // events that the last batch passed over without using a slot
	heldUntil   time.Time    // catchUp has stopped for a back-off or the rate, which ends then
	ticked      time.Time    // when tick last ran
	rescheduled time.Time    // when reschedule last looked
	waiting     []Delivery   // delivered, not yet acked, in stream order
	nextDue     time.Time    // of the earliest parked event
	unseen      retry.Outage // parked events cannot be looked at
	unserved    retry.Outage // a reset cannot be done yet

	slowWarnings retry.Rarely
	stray        atomic.Int64
	busy         atomic.Pointer[busy]
	pause        pauser
	journal      journal
	recovered    atomic.Pointer[time.Time] // an outage that began then has ended; see wakeRecovered
	trouble      retry.Outage              // of the database
	sourceDown   retry.Outage
	nudged       chan struct{} // capacity 1: an effect has ended, or the source is down or back
	latency      *observe.Histogram
	handlers     *observe.Histogram

	mu     sync.Mutex
	moved  chan struct{} // closed and replaced when the cursor moves
	status Status
	// Only the goroutine in Run writes these, so it reads them without mu:
	state   state
	effects *effects // of the current Run
}

var (
	// ErrRemoved is returned by Run when the consumer was removed while it ran.
	ErrRemoved = errors.New("consumer was removed")
	// ErrStuck is returned by Run when an Apply handler or Clear did not return within
	// Options.DrainTimeout of the stop, and is left behind: the caller should end the
	// process. Nothing of that batch is stored.
	ErrStuck = errors.New("a handler does not return")
)

// New returns a consumer that reads log and is woken by source. It does no I/O.
// Without a source it follows the log by itself.
func New(db *store.DB, log *outbox.Log, source Source, o Options) (*Consumer, error) {
	o, err := o.withDefaults()
	if err != nil {
		return nil, err
	}
	routes, err := newRoutes(o.Routes, log.Registry())
	if err != nil {
		return nil, err
	}
	o.Logger = o.Logger.With("consumer", o.Name)
	c := &Consumer{db: db, log: log, source: source, opts: o, routes: routes, tracer: observe.NewTracer(o.TracerProvider, "outlog/consumer"), moved: make(chan struct{}), nudged: make(chan struct{}, 1),
		latency: observe.Durations(), handlers: observe.Durations()}
	c.queue = parked.Queue{Consumer: o.Name, SkipDead: o.OnDead == Skip, Trusted: o.OutOfProcess, DueBy: o.DueBy}
	c.pause.log, c.pause.round, c.pause.never = o.Logger, o.Concurrency, !o.DueBy.IsZero() && !routes.hasApply
	c.journal.changed = make(chan struct{}, 1)
	c.status.Name = o.Name
	return c, nil
}

// Name returns the consumer's name.
func (c *Consumer) Name() string { return c.opts.Name }

// Run applies events until ctx ends, then returns nil: the batch under way is
// finished, external effects have Options.DrainTimeout to end, and nothing
// counts as a failed attempt. Trouble of the database or the stream is not an
// error of Run; it backs off and goes on. One instance of a consumer with Do
// routes may run at a time.
//
// Errors: ErrNewTypes, ErrPruned, ErrInvalidOption, ErrRemoved, ErrStuck.
func (c *Consumer) Run(ctx context.Context) error {
	ctx = observe.Detach(ctx) // the caller's span is no parent of the events' spans
	c.mu.Lock()
	c.effects = newEffects(ctx, c)
	c.mu.Unlock()
	defer c.effects.cut()
	for {
		err := c.begin(ctx)
		if err == nil {
			break
		}
		if ctx.Err() != nil {
			return nil
		}
		if errors.Is(err, ErrNewTypes) || errors.Is(err, ErrPruned) { // unless a reset that resolves it was requested
			switch served, e := c.serveRequest(ctx); {
			case errors.Is(e, ErrStuck):
				return e
			case e == nil && served:
				continue
			}
		}
		if !store.IsUnavailable(err) {
			return err
		}
		retry.Pause(ctx, c.inTrouble(err))
	}

	fetchCtx, stopFetch := context.WithCancel(ctx)
	var wg sync.WaitGroup
	deliveries := make(chan []Delivery)
	wg.Go(func() { c.fetch(fetchCtx, deliveries) })
	wg.Go(func() { c.keepRecords(fetchCtx) })
	err := c.loop(ctx, deliveries)
	stopFetch()
	wg.Wait()
	c.effects.drain()
	if err == nil {
		endCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), c.opts.DrainTimeout)
		defer cancel()
		// If this fails, the end counts as unclean, which is harmless.
		_ = c.end(endCtx)
	}
	return err
}

// held reports whether an effect must not begin now, because the consumer was paused or reset or
// began to back off since the effect was started. Safe from any goroutine.
func (c *Consumer) held(e *effect) bool {
	c.mu.Lock()
	s := c.state
	c.mu.Unlock()
	return s.paused || s.generation != e.generation || !e.probe && c.pause.on()
}

// nudge makes the loop look at the log and the parked events.
func (c *Consumer) nudge() {
	select {
	case c.nudged <- struct{}{}:
	default:
	}
}

func (c *Consumer) hook(point string) error { return platform.Failpoint(c.opts.Failpoint, point) }
