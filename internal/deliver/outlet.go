package deliver

import (
	"context"
	"fmt"
	"log/slog"
	"reflect"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"time"

	"outlog/consumer"
	"outlog/internal/base/retry"
	"outlog/internal/deliver/kind"
	"outlog/internal/deliver/pull"
	"outlog/internal/engine/dispatch"
	"outlog/internal/engine/parked"
	"outlog/internal/maintenance/health"
	"outlog/store"
)

// targetRunner connects one target to its dispatcher, by implementing dispatch.Target and
// dispatch.Sender. A reload replaces its settings and its client. Attempts in flight finish
// with the client that they started with.
type outlet struct {
	set *Set
	env kind.Env
	log *slog.Logger

	settings atomic.Pointer[dispatch.Settings]
	changed  chan struct{} // It holds at most one pending signal.
	stale    atomic.Bool   // An operator has resumed the target since its last attempt.
	skipped  atomic.Int64  // It counts the events that `when` has skipped.

	// refreshMu blocks new attempts while stale credentials are being replaced.
	refreshing sync.Mutex

	// hasConsumer is true while the node runs a consumer for this target. set.changeMu guards it.
	consuming bool

	mu       sync.Mutex
	client   *client
	removed  bool // The target is no longer configured, and starts no attempts.
	calls    int
	idle     *sync.Cond // It is signalled when inFlight reaches 0, or the target is reconfigured.
	rereadAt time.Time
}

func newOutlet(s *Set, env kind.Env) *outlet {
	o := &outlet{
		set:     s,
		env:     env,
		log:     s.log.With("target", env.Name),
		changed: make(chan struct{}, 1),
	}
	o.idle = sync.NewCond(&o.mu)
	return o
}

// Settings implements dispatch.Target.
func (o *outlet) Settings() *dispatch.Settings { return o.settings.Load() }

// Changed implements dispatch.Target.
func (o *outlet) Changed() <-chan struct{} { return o.changed }

func (o *outlet) setSettings(s dispatch.Settings) {
	o.settings.Store(&s)
	select {
	case o.changed <- struct{}{}:
	default:
	}
}

// consumerOptions returns the options for the target's consumer. They come from c, but the
// consumer follows later changes of target's settings.
func (o *outlet) options(c *client, t dispatch.Target) consumer.Options {
	s := c.spec
	options := consumer.Options{
		Name:         s.Name,
		Start:        s.Start,
		Routes:       []consumer.Route{consumer.Dispatched(t)},
		DueBy:        o.set.DueBy,
		MaxAttempts:  s.MaxAttempts,
		BackoffMin:   s.BackoffMin,
		BackoffMax:   s.BackoffMax,
		Concurrency:  s.Concurrency,
		Rate:         s.Rate.PerSecond,
		NewTypes:     consumer.FromNow,
		OutOfProcess: true,

		// The client applies the target's own timeout to each attempt.
		HandlerTimeout: kind.LongestAttempt,
		// A replay sends the events again, and has nothing to undo first.
		Clear: func(context.Context, *store.Tx, int64) error { return nil },
	}
	if s.SkipDead {
		options.OnDead = consumer.Skip
	}
	return options
}

// Send implements dispatch.Sender.
func (o *outlet) Send(ctx context.Context, events []dispatch.Event) (r dispatch.Result) {
	o.refreshStaleCredentials()

	c := o.enter()
	if c == nil {
		return dispatch.Result{Verdict: dispatch.Unsent}
	}
	defer o.leave(c)
	defer func() {
		if p := recover(); p != nil {
			r = c.clean(dispatch.Result{
				Status:   "the sender panicked",
				Response: fmt.Sprint(p),
				Stack:    string(debug.Stack()),
			})
		}
	}()

	r = c.sendAll(ctx, events)
	if r.Unauthorized && o.reread(c) {
		r.Verdict = dispatch.Requeued // Retry with the new credentials, without using an attempt.
	}
	if r.OK() {
		o.skipped.Add(int64(len(r.SkippedAt)))
	}

	batchBodyFailed := r.Expression == "batch_body" && r.EventCount > 1
	if batchBodyFailed && !c.batchBodyFailed.Swap(true) {
		o.log.Warn("batch_body failed for a batch, so its events are sent in smaller batches; "+
			"make it yield one value for any number of events, and test it with `outlog check`",
			"events", r.EventCount)
	}
	o.logDeliveries(ctx, events, r)

	if r.Verdict == dispatch.Gone {
		if err := o.pause(ctx, health.GoneReason); err != nil {
			r.Status += "; the target could not be paused: " + err.Error()
		}
	}
	return r
}

// refreshStaleCredentials rereads the target's secrets if an operator has resumed the target.
// If the secrets are unchanged, it drops the sender's cached tokens and connections instead.
func (o *outlet) refreshStaleCredentials() {
	o.refreshing.Lock()
	defer o.refreshing.Unlock()

	if !o.stale.Swap(false) {
		return
	}
	c := o.current()
	if c == nil {
		return
	}
	if changed := o.reread(c); !changed {
		c.link.dropCredentials()
	}
}

// logDeliveries writes a debug line for each event that result covers.
func (o *outlet) logDeliveries(ctx context.Context, events []dispatch.Event, result dispatch.Result) {
	if result.Status == pull.NoWorker.Status || !o.log.Enabled(ctx, slog.LevelDebug) {
		return
	}

	for i := range result.EventCount {
		event := &events[i]
		verdict := result.Verdict
		if result.SkippedAt[i] {
			verdict = dispatch.Skipped
		}
		o.log.Debug("delivery",
			"event", event.EventID, "type", event.Type, "attempt", event.Attempts+1,
			"result", verdict.String(), "status", result.Status, "took", result.Duration.Round(time.Microsecond))
	}
}

// markCredentialsStale is called by the dispatcher when an operator resumes the target.
func (o *outlet) resumed() { o.stale.Store(true) }

// acquireClient registers an attempt and returns the client for it, or nil if the target was
// removed. The caller must pass the client to releaseClient.
func (o *outlet) enter() *client {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.removed {
		return nil
	}

	o.calls++
	o.client.link.sending.Add(1)
	return o.client
}

func (o *outlet) leave(c *client) {
	c.link.sending.Done()
	o.mu.Lock()
	defer o.mu.Unlock()

	o.calls--
	if o.calls == 0 {
		o.idle.Broadcast()
	}
}

// waitUntilDrained blocks until a removed target has no attempt in flight, or is configured
// again.
func (o *outlet) awaitCalls() {
	o.mu.Lock()
	defer o.mu.Unlock()
	for o.calls > 0 && o.removed {
		o.idle.Wait()
	}
}

// rereadSecrets reads the target's secrets again, at most once a second. It reports whether the
// target's credentials now differ from those that c uses.
func (o *outlet) reread(c *client) bool {
	o.mu.Lock()
	defer o.mu.Unlock()

	if o.client.link != c.link {
		return true // A reload or another attempt has already replaced the sender.
	}
	spec := o.client.spec
	if spec.Reread == nil || o.removed || time.Since(o.rereadAt) < time.Second {
		return false
	}

	// If the lock is taken, a reload is reading the secrets, and may be about to reuse this sender.
	if !o.set.changing.TryLock() {
		return false
	}
	defer o.set.changing.Unlock()

	o.rereadAt = time.Now()
	next, err := o.openWithNewSecrets(spec)
	if err != nil {
		o.log.Warn("could not read the target's secrets again", "error", err)
		return false
	}
	if next == nil {
		return false
	}

	o.log.Info("the target's secrets have changed")
	o.use(next)
	return true
}

// openWithNewSecrets rereads the secrets of spec, and returns a client that uses them. It
// returns nil if they have not changed.
func (o *outlet) openWithNewSecrets(spec Spec) (*client, error) {
	fresh, err := spec.Reread()
	if err != nil {
		return nil, err
	}
	if same(fresh.To, spec.To) {
		return nil, nil
	}

	spec.To, spec.Known = fresh.To, fresh.Known
	return newClient(spec, o.env, nil)
}

// use makes c the client for new attempts. The previous sender is closed when its attempts
// have ended. The caller must hold mu.
func (o *outlet) use(c *client) {
	if old := o.client; old != nil && old.link != c.link && !o.removed {
		o.set.dispose(old.link)
	}
	o.client, o.removed = c, false
}

// current returns the client, or nil if the target was removed.
func (o *outlet) current() *client {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.removed {
		return nil
	}
	return o.client
}

// apply switches to a new client, and starts the target's consumer if it is not running. The
// caller must hold set.changeMu.
func (o *outlet) apply(c *client) error {
	o.mu.Lock()
	old := o.client
	reusesSender := old != nil && old.link == c.link
	keep := reusesSender && !o.removed && same(old.spec.settings(), c.spec.settings())
	if reusesSender {
		c.link.dropCredentials()
	}
	o.use(c)
	o.idle.Broadcast()
	o.mu.Unlock()

	if !keep {
		o.setSettings(o.dispatchSettings(c))
	}

	if o.consuming {
		return nil
	}
	err := o.set.node.Handle(o.options(c, o))
	o.consuming = err == nil
	return err
}

// dispatchSettings returns the settings with which the dispatcher sends through c.
func (o *outlet) dispatchSettings(c *client) dispatch.Settings {
	settings := c.spec.settings()
	settings.Sender = o
	settings.Receiver = c.link
	settings.Resumed = o.resumed
	if o.set.Observe != nil {
		settings.Observe = func(a dispatch.Attempt) { o.set.Observe(o.env.Name, a) }
	}

	if puller := c.link.puller(); puller != nil {
		settings.Capacity = puller.Room
		settings.CapacityFreed = puller.RoomMade()
		settings.Leased = puller.Leased
		settings.MaxBytes = 0 // A leased event uses no memory, so no limit is needed.
	}
	return settings
}

// stopConsumer stops the consumer of a removed target. The caller must hold set.changeMu.
func (o *outlet) stopConsumer() error {
	isConfiguredAgain := o.current() != nil
	if isConfiguredAgain || !o.consuming {
		return nil
	}

	o.consuming = false
	if err := o.set.node.StopConsumer(context.Background(), o.env.Name); err != nil {
		return fmt.Errorf("stop target %s: %w", o.env.Name, err)
	}
	return nil
}

// markRemoved prevents new attempts, and reports whether any attempts are still in flight.
func (o *outlet) remove() (busy bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if !o.removed {
		o.removed = true
		s := *o.Settings()
		s.Stopped = true
		o.setSettings(s)
		o.set.dispose(o.client.link)
	}
	return o.calls > 0
}

func same[T any](a, b T) bool { return reflect.DeepEqual(a, b) }

// pause pauses the target, and waits until the dispatcher has noticed, so that no attempt
// starts after pause has returned.
func (o *outlet) pause(ctx context.Context, reason string) error {
	var changed bool
	err := o.set.node.Store().Update(ctx, func(tx *store.Tx) (err error) {
		changed, err = parked.Queue{Consumer: o.env.Name}.SetPaused(ctx, tx, true, reason)
		return err
	})
	if err != nil {
		return err
	}

	if changed {
		retry.Sleep(ctx, parked.PauseLatency)
	}
	return nil
}
