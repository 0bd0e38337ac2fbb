package deliver

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"reflect"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"outlog/consumer"
	"outlog/internal/admin"
	"outlog/internal/deliver/kind"
	"outlog/internal/deliver/pull"
	"outlog/internal/engine/health"
	"outlog/store"
)

// outlet connects one named target to its consumer.
//
// A reload may replace the client, the consumer or both. Attempts therefore run outside the
// consumer's handler, as flights. When the consumer is replaced, its handlers return their
// events at once. The next consumer finds those events due, and its handlers wait for the
// same flights instead of sending again.
type outlet struct {
	set *Set
	env kind.Env
	log *slog.Logger

	skipped atomic.Int64 // events that when has skipped

	mu       sync.Mutex
	client   *client
	replaced chan struct{}      // closed when the current consumer is to stop
	flights  map[string]*flight // by event id, until a handler has taken the result
	removed  bool               // the target is no longer configured, and starts no attempt
	// owed counts the flights of the previous consumer that need a handler although no
	// worker asks for events.
	owed     int
	rereadAt time.Time
}

// flight is one running attempt.
type flight struct {
	cancel context.CancelCauseFunc
	done   chan struct{} // closed when result is set
	result kind.Result
}

// unclaimedFor is how long a result is kept when no handler comes for it, for example
// because the new configuration no longer takes the event's type.
const unclaimedFor = time.Hour

var handedOver = kind.Result{Verdict: kind.Returned, Status: "the configuration was reloaded"}

// options returns the options of a new consumer for c. Closing replaced makes its handlers return.
func (o *outlet) options(c *client, replaced <-chan struct{}) consumer.Options {
	options := c.spec.schedule()
	options.Start, options.DueBy = c.spec.Start, o.set.DueBy
	options.Clear = func(context.Context, *store.Tx, int64) error { return nil } // a replay sends again and undoes nothing
	options.Routes = []consumer.Route{consumer.DoAny(c.spec.Types, func(ctx context.Context, e consumer.Event[[]byte]) error {
		return o.handle(ctx, e, replaced)
	})}
	if p := c.link.puller(); p != nil {
		options.RoomMade = p.RoomMade()
		options.Room = func() int {
			o.mu.Lock()
			defer o.mu.Unlock()
			return p.Room() + o.owed
		}
	}
	if c.batcher != nil {
		options.Room = o.batchRoom
	}
	return options
}

// batchRoom is consumer.Options.Room for a target with batches. A reload may have ended them.
func (o *outlet) batchRoom() int {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.client == nil || o.client.batcher == nil {
		return kind.MaxConcurrency
	}
	return o.client.batcher.room()
}

// handle is the consumer's handler: it waits for the result of an attempt.
func (o *outlet) handle(ctx context.Context, e consumer.Event[[]byte], replaced <-chan struct{}) error {
	id := e.ID
	f := o.flight(ctx, e, replaced)
	if f == nil {
		select {
		case <-replaced:
		case <-ctx.Done():
		}
		return handedOver.Err()
	}
	select {
	case <-f.done:
	case <-replaced:
	case <-ctx.Done():
		f.cancel(context.Cause(ctx))
		<-f.done
	}
	if !kind.IsClosed(f.done) {
		go o.expire(id, f)
		return handedOver.Err()
	}
	o.forget(id, f)
	o.skipped.Add(skippedBy(f.result))
	consumer.Report(ctx, responseOf(f.result))
	if f.result.Verdict == kind.Gone {
		_, err := admin.Pause(ctx, o.set.node.Store(), o.env.Name, health.GoneReason)
		return errors.Join(f.result.Err(), err)
	}
	return f.result.Err()
}

// flight returns the running attempt for an event, and starts one if there is none. It
// returns nil if no attempt may start.
func (o *outlet) flight(ctx context.Context, e consumer.Event[[]byte], replaced <-chan struct{}) *flight {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.owed = max(o.owed-1, 0)
	if f := o.flights[e.ID]; f != nil || o.removed || kind.IsClosed(replaced) {
		return f
	}
	f := &flight{done: make(chan struct{})}
	ctx, f.cancel = context.WithCancelCause(context.WithoutCancel(ctx))
	o.flights[e.ID] = f
	o.client.link.sending.Add(1)
	go o.fly(ctx, f, o.client, &e)
	return f
}

// fly makes the attempt of a flight.
func (o *outlet) fly(ctx context.Context, f *flight, c *client, e *consumer.Event[[]byte]) {
	defer close(f.done)
	defer c.link.sending.Done()
	defer f.cancel(nil)
	id, eventType, attempt := e.ID, e.Type, e.Attempt
	document, err := NewEvent(*e)
	if err != nil {
		f.result = kind.Result{Verdict: kind.Invalid, Status: "the event cannot be encoded", Answer: err.Error()}
		return
	}
	document.Alone = attempt > 1
	r := c.send(ctx, document)
	if r.Unauthorized && o.reread(c) {
		r.Verdict = kind.Returned // the new credentials get their own attempt
	}
	f.result = r
	if r.Status != pull.NoWorker.Status && o.log.Enabled(ctx, slog.LevelDebug) {
		o.log.Debug("delivery", "event", id, "type", eventType, "attempt", attempt, "result", r.Verdict.String(), "status", r.Status, "took", r.Took.Round(time.Microsecond))
	}
}

// forget drops a flight whose result is no longer needed.
func (o *outlet) forget(id string, f *flight) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.flights[id] == f {
		delete(o.flights, id)
	}
}

// expire drops a flight that was handed over, unless the next consumer claims it in time.
func (o *outlet) expire(id string, f *flight) {
	<-f.done
	time.AfterFunc(unclaimedFor, func() { o.forget(id, f) })
}

// reread reads the target's secrets again after the receiver has refused those of c, at most
// once a second. It reports whether the target now has other credentials.
func (o *outlet) reread(c *client) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.client.link != c.link {
		return true
	}
	spec := o.client.spec
	if spec.Reread == nil || o.removed || time.Since(o.rereadAt) < time.Second {
		return false
	}
	if !o.set.changing.TryLock() { // a reload is reading the secrets, and may be about to reuse this sender
		return false
	}
	defer o.set.changing.Unlock()
	o.rereadAt = time.Now()
	fresh, err := spec.Reread()
	if err == nil && same(fresh.To, spec.To) {
		return false
	}
	var next *client
	if err == nil {
		spec.To, spec.Known = fresh.To, fresh.Known
		next, err = newClient(spec, o.env, nil)
	}
	if err != nil {
		o.log.Warn("could not read the target's secrets again", "error", err)
		return false
	}
	o.log.Info("the target's secrets have changed")
	o.use(next)
	return true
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

// apply switches to a new client. It starts a consumer if the target has none, and replaces
// the consumer if its options have changed.
func (o *outlet) apply(c *client) error {
	o.mu.Lock()
	old := o.client
	keep := old != nil && !o.removed && old.link.puller() == c.link.puller() &&
		same(old.spec.Types, c.spec.Types) && same(old.spec.schedule(), c.spec.schedule())
	consuming := old != nil && !kind.IsClosed(o.replaced)
	if consuming && !keep {
		close(o.replaced)
	}
	o.use(c)
	o.mu.Unlock()
	if keep {
		return nil
	}
	if consuming {
		if err := o.stopConsumer(); err != nil {
			return err
		}
	}
	replaced := make(chan struct{})
	o.mu.Lock()
	o.replaced, o.owed = replaced, len(o.flights)
	o.mu.Unlock()
	return o.set.node.Handle(o.options(c, replaced))
}

// stopConsumer stops a consumer whose handlers were told to return, so it takes only a moment.
func (o *outlet) stopConsumer() error {
	if err := o.set.node.StopConsumer(context.Background(), o.env.Name); err != nil {
		return fmt.Errorf("stop target %s: %w", o.env.Name, err)
	}
	return nil
}

// remove starts no more attempts, and returns the flights that are still running.
func (o *outlet) remove() (running []*flight) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if !o.removed {
		o.removed = true
		o.set.dispose(o.client.link)
	}
	for _, f := range o.flights {
		running = append(running, f)
	}
	return running
}

func same[T any](a, b T) bool { return reflect.DeepEqual(a, b) }

// responseOf returns what the consumer stores with the attempt.
func responseOf(r kind.Result) consumer.Response {
	response := consumer.Response{Status: r.Code, Text: r.Answer, Skipped: r.Verdict == kind.Skipped, Followers: r.Followers}
	if r.GroupByAnswer {
		response.Group = r.Status + ": " + strings.TrimSpace(r.Answer)
	}
	return response
}
