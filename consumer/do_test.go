package consumer_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/base/failpoint"
	"outlog/internal/dev/testkit"
	"outlog/outbox"
	"outlog/store"
)

// fakeEndpoint is the service that a Do handler calls. It records the calls and how they overlap.
type fakeEndpoint struct {
	mu          sync.Mutex
	calls       []string // aggregate and version, such as "a1"
	eventIDs    []string
	inFlight    map[string]int // by aggregate
	maxInFlight int
	overlaps    int // calls that began during another call for their aggregate
	respond     func(ctx context.Context, e placedEvent) error
}

func (endpoint *fakeEndpoint) do(ctx context.Context, e placedEvent) error {
	endpoint.mu.Lock()
	if endpoint.inFlight == nil {
		endpoint.inFlight = map[string]int{}
	}
	endpoint.calls = append(endpoint.calls, fmt.Sprint(e.AggregateID, e.AggregateVersion))
	endpoint.eventIDs = append(endpoint.eventIDs, e.ID)
	if endpoint.inFlight[e.AggregateID]++; endpoint.inFlight[e.AggregateID] > 1 {
		endpoint.overlaps++
	}
	total := 0
	for _, calls := range endpoint.inFlight {
		total += calls
	}
	endpoint.maxInFlight = max(endpoint.maxInFlight, total)
	endpoint.mu.Unlock()

	defer func() {
		endpoint.mu.Lock()
		endpoint.inFlight[e.AggregateID]--
		endpoint.mu.Unlock()
	}()

	if endpoint.respond == nil {
		return nil
	}
	return endpoint.respond(ctx, e)
}

func (endpoint *fakeEndpoint) callsFor(aggregate string) (out []string) {
	endpoint.mu.Lock()
	defer endpoint.mu.Unlock()
	for _, call := range endpoint.calls {
		if strings.HasPrefix(call, aggregate) {
			out = append(out, call)
		}
	}
	return out
}

// newBlockingEndpoint returns an endpoint whose calls signal entered, and then wait for release.
func newBlockingEndpoint() (endpoint *fakeEndpoint, entered, release chan struct{}) {
	entered, release = make(chan struct{}, 10), make(chan struct{})
	endpoint = &fakeEndpoint{respond: func(context.Context, placedEvent) error {
		entered <- struct{}{}
		<-release
		return nil
	}}
	return endpoint, entered, release
}

// doOptions returns the options of a consumer that sends Placed events to endpoint.
func doOptions(endpoint *fakeEndpoint) consumer.Options {
	opts := baseOptions("c")
	opts.Routes = []consumer.Route{consumer.Do("Placed", endpoint.do)}
	return opts
}

// At most Concurrency handlers run at once. Each event is handled once, in the order of its aggregate.
func TestDoRunsAggregatesConcurrentlyAndEachInOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		last := f.appendPlaced("a", "b", "a", "c", "d", "a", "b", "e", "c", "c")
		endpoint := &fakeEndpoint{respond: func(context.Context, placedEvent) error {
			time.Sleep(time.Second)
			return nil
		}}
		opts := withPoll(doOptions(endpoint), time.Minute)
		opts.Concurrency = 3

		c, stop := f.run(unavailableSource{}, opts)
		require.NoError(t, f.waitApplied(c, last))
		f.waitForCount(0, `outlog_parked`)
		stop()

		require.Zero(t, endpoint.overlaps)
		require.Equal(t, opts.Concurrency, endpoint.maxInFlight)
		require.Len(t, endpoint.calls, 10)
		for _, a := range []string{"a", "b", "c", "d", "e"} {
			require.True(t, slices.IsSorted(endpoint.callsFor(a)), "%v", endpoint.callsFor(a))
		}
	})
}

// A long queue of one aggregate, among more events than there are slots, is finished without waiting for a
// poll.
func TestAggregateQueueNeedsNoPolls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		const chainLength = 100
		var names []string
		for i := range chainLength {
			names = append(names, "a", fmt.Sprint("k", i))
		}
		last := f.appendPlaced(names...)
		endpoint := &fakeEndpoint{}
		start := time.Now()
		opts := withPoll(doOptions(endpoint), time.Minute)
		opts.Concurrency = 2

		c, _ := f.run(unavailableSource{}, opts)
		require.NoError(t, f.waitApplied(c, last))
		f.waitForCount(2*chainLength, `outlog_inbox`)

		require.Less(t, time.Since(start), 2*time.Second)
		require.Len(t, endpoint.callsFor("a"), chainLength)
	})
}

// TestMixedRoutesKeepOrder: Apply and Do events of one aggregate wait for each
// other.
func TestMixedRoutesKeepOrder(t *testing.T) {
	f := newFixture(t)
	var mu sync.Mutex
	var got []string
	record := func(e placedEvent) {
		mu.Lock()
		got = append(got, fmt.Sprint(e.Type, e.AggregateVersion))
		mu.Unlock()
	}
	opts := applyOptions("c", recordThen("c", func(e placedEvent) error {
		record(e)
		return nil
	}))
	opts.Routes = append(opts.Routes, consumer.Do("Mailed", func(_ context.Context, e placedEvent) error {
		if e.Attempt == 1 && e.AggregateVersion == 4 {
			return errors.New("once more")
		}
		record(e)
		return nil
	}))
	for _, eventType := range []string{"Placed", "Mailed", "Placed", "Mailed", "Mailed", "Placed"} {
		f.appendEvents(orderEvent("a", eventType))
	}

	_, stop := f.run(unavailableSource{}, opts)
	f.waitForCount(6, `outlog_inbox`)
	stop()

	require.Equal(t, []string{"Placed1", "Mailed2", "Placed3", "Mailed4", "Mailed5", "Placed6"}, got)
}

// TestEffectIsCalledAgainAfterACrash: the process dies during an effect. The next one calls it
// again, with the same id and attempt, but not the effect that had ended and was not stored.
func TestEffectIsCalledAgainAfterACrash(t *testing.T) {
	f := newFixture(t)
	f.appendPlaced("a", "a", "a")
	died := make(chan struct{})
	var dies atomic.Bool
	endpoint := &fakeEndpoint{respond: func(ctx context.Context, e placedEvent) error {
		if e.Attempt != 1 {
			return errors.New("an attempt was counted")
		}
		if e.AggregateVersion == 2 && dies.CompareAndSwap(false, true) {
			close(died)
			<-ctx.Done()
		}
		return ctx.Err()
	}}
	opts := doOptions(endpoint)
	opts.Engine.Failpoint = failpoint.At(failpoint.ConsumerAfterHandler, 0, func() error { return errors.New("dead") })
	opts.DrainTimeout = 10 * time.Millisecond

	_, stop := f.run(unavailableSource{}, opts)
	testkit.Receive(t, died)
	stop()
	require.Zero(t, f.count(`outlog_inbox`))
	require.Equal(t, []string{"a1", "a2"}, endpoint.calls)

	f.markCrashed()
	opts.Engine.Failpoint = nil
	_, stop = f.run(unavailableSource{}, opts)
	f.waitForCount(3, `outlog_inbox`)
	stop()

	require.Equal(t, []string{"a1", "a2", "a2", "a3"}, endpoint.calls)
	require.Equal(t, endpoint.eventIDs[1], endpoint.eventIDs[2])
	require.Zero(t, endpoint.overlaps)
}

// appendingOptions returns the options of a consumer that appends an event for each one that it applies.
func appendingOptions(f *consumerFixture) consumer.Options {
	opts := applyOptions("c", func(ctx context.Context, tx *store.Tx, e placedEvent) error {
		if err := recordEffect(ctx, tx, "c", e); err != nil {
			return err
		}
		_, err := f.log.Append(ctx, tx, outbox.Event{
			AggregateType: "invoice",
			AggregateID:   e.AggregateID,
			Type:          "Billed",
			Data:          e.ID,
		})
		return err
	})
	opts.Clear = func(ctx context.Context, tx *store.Tx, after int64) error {
		const deleteLaterEffects = `DELETE FROM effects WHERE event_id IN (SELECT event_id FROM outbox WHERE position > ?)`
		_, err := tx.ExecContext(ctx, deleteLaterEffects, after)
		return err
	}
	return opts
}

// TestEffectThatAppendsDoesNotRepeatItself: a Do handler that is called again
// after a crash finds its events in the log.
func TestEffectThatAppendsDoesNotRepeatItself(t *testing.T) {
	f := newFixture(t)
	f.appendPlaced("a")
	var calls atomic.Int64
	endpoint := &fakeEndpoint{respond: func(ctx context.Context, e placedEvent) error {
		err := f.db.Update(ctx, func(tx *store.Tx) error {
			_, err := f.log.Append(ctx, tx, outbox.Event{AggregateType: "mail", AggregateID: "1", Type: "Sent", Data: e.ID})
			return err
		})
		if calls.Add(1) == 1 {
			return errors.Join(errors.New("the answer was lost"), err)
		}
		return err
	}}

	_, stop := f.run(unavailableSource{}, doOptions(endpoint))
	f.waitForCount(1, `outlog_inbox`)
	stop()

	require.Equal(t, int64(2), calls.Load())
	f.waitForCount(2, `outbox`)
}

// A parked event of an Apply route is retried while many Do events wait for a slot.
func TestBusySlotsDoNotBlockApply(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		f.appendCancelled("x")
		const doEvents = 20
		f.appendPlaced(numberedIDs("a", doEvents)...)
		later := consumer.RetryAfter(time.Hour, errors.New("later"))
		opts := baseOptions("c")
		opts.Concurrency = 1
		opts.BatchRows = 4
		opts.Routes = []consumer.Route{
			consumer.Apply("Cancelled", recordThen("c", func(placedEvent) error { return later })),
			consumer.Do("Placed", func(context.Context, placedEvent) error { return later }),
		}
		_, stop := f.run(unavailableSource{}, opts)
		f.waitForCount(doEvents+1, `outlog_parked WHERE state = 'retrying' AND attempts = 1`)
		stop()

		// All events become due, the Apply event last. The Do handler now hangs.
		f.exec(`UPDATE outlog_parked SET delay_us = 0, next_attempt_at = CASE position WHEN 1 THEN 2 ELSE 1 END`)
		hang := make(chan struct{})
		opts.Routes = []consumer.Route{
			consumer.Apply("Cancelled", recordThen("c", succeed)),
			consumer.Do("Placed", func(context.Context, placedEvent) error {
				<-hang
				return nil
			}),
		}
		_, stop = f.run(unavailableSource{}, opts)
		defer stop()
		defer close(hang)

		require.Eventually(t, func() bool { return f.effects("c") == "x1" }, 3*time.Second, 10*time.Millisecond)
	})
}
