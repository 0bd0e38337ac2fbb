package consumer_test

import (
	"bytes"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/admin"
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

// TestOutageInDoUsesNoAttempt: an endpoint that is down for an hour is called rarely,
// and causes no dead letters and no counted attempts. Afterwards all events are
// applied in order.
func TestOutageInDoUsesNoAttempt(t *testing.T) {
	testkit.OnlyWhole(t)
	if testing.Short() {
		t.Skip("much work of one goroutine")
	}
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		const aggregates, events = 50, 200
		var names []string
		for i := range events {
			names = append(names, fmt.Sprint("k", i%aggregates, "-"))
		}
		last := f.appendPlaced(names...)
		outageEnd := time.Now().Add(time.Hour)
		endpoint := &fakeEndpoint{respond: func(_ context.Context, e placedEvent) error {
			if e.Attempt != 1 {
				panic("an attempt was counted")
			}
			if time.Now().Before(outageEnd) {
				return consumer.Outage(errors.New("connection refused"))
			}
			return nil
		}}

		c, _ := f.run(unavailableSource{}, withPoll(doOptions(endpoint), time.Minute))
		time.Sleep(59 * time.Minute)
		f.waitForCount(0, `outlog_attempts`)
		require.Zero(t, f.count(`outlog_parked WHERE state = 'dead' OR attempts > 0`))
		require.Zero(t, f.count(`outlog_inbox`))
		require.Contains(t, c.Status().PausedReason, "connection refused")
		endpoint.mu.Lock()
		callsDuringOutage := len(endpoint.calls)
		endpoint.calls = nil
		endpoint.mu.Unlock()
		// The bound is generous: one probe every 10 s (maxProbeInterval) makes about 360 calls.
		require.Less(t, callsDuringOutage, 2000, "the pause holds back what was started, too")

		time.Sleep(5 * time.Minute)
		require.NoError(t, f.waitApplied(c, last))
		f.waitForCount(events, `outlog_inbox`)
		for i := range aggregates {
			id := fmt.Sprint("k", i, "-")
			want := []string{id + "1", id + "2", id + "3", id + "4"}
			calls := endpoint.callsFor(id)
			require.Equal(t, want, calls[len(calls)-len(want):])
		}
		require.Zero(t, endpoint.overlaps)
	})
}

// A new event cannot be sent until its commit is synced. The consumer must not mistake that idle moment for
// the end of the outage.
func TestOutageIsOneBackoff(t *testing.T) {
	const (
		syncTime       = 20 * time.Millisecond
		requestTimeout = 200 * time.Millisecond
		appendInterval = 250 * time.Millisecond // longer than both together
		events         = 60                     // 15 s, which span several probes
	)

	synctest.Test(t, func(t *testing.T) {
		slowSync := failpoint.At(failpoint.StoreSync, 0, func() error {
			time.Sleep(syncTime)
			return nil
		})
		f := newFixtureWithStore(t, store.Options{Failpoint: slowSync})
		var out testkit.Lines
		opts := withPoll(doOptions(&fakeEndpoint{respond: func(context.Context, placedEvent) error {
			time.Sleep(requestTimeout)
			return consumer.Outage(errors.New("connection timed out"))
		}}), time.Second)
		opts.Logger = slog.New(slog.NewTextHandler(&out, nil))

		f.run(unavailableSource{}, opts)
		for i := range events {
			f.appendPlaced(fmt.Sprint("a", i))
			time.Sleep(appendInterval)
		}

		require.Equal(t, 1, strings.Count(out.String(), "backing off after failures"))
		require.NotContains(t, out.String(), "work has resumed")
	})
}

// TestDefaultsOutlastAnOutage: an endpoint that is down for five minutes causes no
// dead letters, even if the handler does not return Outage.
func TestDefaultsOutlastAnOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		f.appendPlaced("a", "b", "c", "a", "b")
		outageEnd := time.Now().Add(5 * time.Minute)
		endpoint := &fakeEndpoint{respond: func(context.Context, placedEvent) error {
			if time.Now().Before(outageEnd) {
				return errors.New("connection refused")
			}
			return nil
		}}
		opts := withPoll(doOptions(endpoint), time.Minute)
		opts.BackoffMin = 0
		opts.BackoffMax = 0

		f.run(unavailableSource{}, opts)
		// By default, a Do route has 25 attempts, with a backoff that starts at 100 ms and doubles.
		time.Sleep(time.Hour)

		f.waitForCount(5, `outlog_inbox`)
	})
}

// TestDatabaseErrorInDoUsesNoAttempt: a Do handler that uses the database itself is
// not to blame for it.
func TestDatabaseErrorInDoUsesNoAttempt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		last := f.appendPlaced("a")
		const firstSuccessfulCall = 15
		calls := 0
		endpoint := &fakeEndpoint{respond: func(ctx context.Context, _ placedEvent) error {
			calls++
			if calls >= firstSuccessfulCall {
				return nil
			}
			err := f.db.Update(ctx, func(tx *store.Tx) error { return provokeFullDatabase(ctx, tx) })
			return fmt.Errorf("note address: %w", err)
		}}

		c, _ := f.run(unavailableSource{}, withPoll(doOptions(endpoint), time.Minute))
		time.Sleep(time.Hour)

		require.NoError(t, f.waitApplied(c, last))
		f.waitForCount(0, `outlog_attempts`)
	})
}

// TestLockErrorOfOwnPoolUsesNoAttempt: a Do handler that uses its own pool is not blamed
// for a locked database.
func TestLockErrorOfOwnPoolUsesNoAttempt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		own, err := sql.Open("sqlite", "file:"+f.db.Path())
		require.NoError(t, err)
		defer own.Close()
		last := f.appendPlaced("a")
		const firstSuccessfulCall = 15
		calls := 0
		endpoint := &fakeEndpoint{respond: func(ctx context.Context, _ placedEvent) (err error) {
			calls++
			if calls >= firstSuccessfulCall {
				return nil
			}
			require.NoError(t, f.db.Update(ctx, func(*store.Tx) error { // another caller's transaction
				_, err = own.ExecContext(ctx, `DELETE FROM effects`)
				return nil
			}))
			return fmt.Errorf("forget address: %w", err)
		}}

		c, stop := f.run(unavailableSource{}, withPoll(doOptions(endpoint), time.Minute))
		defer stop()
		time.Sleep(time.Hour)

		require.NoError(t, f.waitApplied(c, last))
		require.Equal(t, firstSuccessfulCall, calls)
		f.waitForCount(0, `outlog_attempts`)
	})
}

// An error, a panic and a Goexit in a Do handler each count as a failed attempt.
func TestEffectFailuresAreRecorded(t *testing.T) {
	f := newFixture(t)
	f.appendPlaced("panic", "goexit", "error", "error")
	endpoint := &fakeEndpoint{respond: func(_ context.Context, e placedEvent) error {
		return handlerFailures[e.AggregateID]()
	}}
	opts := doOptions(endpoint)
	opts.MaxAttempts = 2

	c, stop := f.run(unavailableSource{}, opts)
	f.waitForCount(3, `outlog_parked WHERE state = 'dead' AND attempts = 2`)
	f.waitForCount(4, `outlog_attempts
		WHERE stack <> '' AND (error LIKE '%with an error value%' OR error LIKE '%Goexit%')`)
	f.waitForValue("blocked", `SELECT state FROM outlog_parked WHERE position = 4`)
	stop()

	const attempts = 3 * 2 // three events fail twice each
	require.Len(t, endpoint.calls, attempts)
	require.Eventually(t, func() bool {
		return c.Status().Failed == attempts
	}, testkit.Limit, time.Millisecond, "counted after the commit that others have seen")
	require.Equal(t, uint64(attempts), c.Status().Handlers.Count)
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
	opts.Failpoint = failpoint.At(failpoint.ConsumerAfterHandler, 0, func() error { return errors.New("dead") })
	opts.DrainTimeout = 10 * time.Millisecond

	_, stop := f.run(unavailableSource{}, opts)
	testkit.Receive(t, died)
	stop()
	require.Zero(t, f.count(`outlog_inbox`))
	require.Equal(t, []string{"a1", "a2"}, endpoint.calls)

	f.markCrashed()
	opts.Failpoint = nil
	_, stop = f.run(unavailableSource{}, opts)
	f.waitForCount(3, `outlog_inbox`)
	stop()

	require.Equal(t, []string{"a1", "a2", "a2", "a3"}, endpoint.calls)
	require.Equal(t, endpoint.eventIDs[1], endpoint.eventIDs[2])
	require.Zero(t, endpoint.overlaps)
}

// TestCommitThatReportsAnErrorLeavesNothingRunning: the batch that started an
// effect is stored although its commit failed for the caller.
func TestCommitThatReportsAnErrorLeavesNothingRunning(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var armed atomic.Bool
		f := newFixtureWithStore(t, store.Options{Failpoint: func(point string) error {
			if point == "store.after-commit" && armed.CompareAndSwap(true, false) {
				return errors.New("who knows")
			}
			return nil
		}})
		endpoint := &fakeEndpoint{}
		_, stop := f.run(unavailableSource{}, doOptions(endpoint))
		f.waitForCount(1, `outlog_consumers`)
		f.exec(`UPDATE outlog_consumers SET paused = 1`)
		f.appendPlaced("a")
		time.Sleep(300 * time.Millisecond) // lets the consumer become idle

		armed.Store(true)
		_ = f.db.Update(t.Context(), func(tx *store.Tx) error { // the armed one, if the consumer was not faster
			_, err := tx.ExecContext(t.Context(), `UPDATE outlog_consumers SET paused = 0`)
			return err
		})
		armed.Store(true)
		f.waitForCount(1, `outlog_inbox`)
		armed.Store(false)
		stop()
	})
}

// A pause lets the running handler finish. Events that wait for a slot start only after the resume.
func TestPausedConsumerBeginsNoEffect(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		f.appendPlaced("a", "b", "c", "d")
		endpoint, entered, release := newBlockingEndpoint()
		opts := doOptions(endpoint)
		opts.Concurrency = 1
		c, _ := f.run(unavailableSource{}, opts)
		testkit.Receive(t, entered)

		f.exec(`UPDATE outlog_consumers SET paused = 1`)
		time.Sleep(2 * time.Second) // The status and the dispatcher notice the pause separately.
		require.True(t, c.Status().Paused)

		send(t, release, struct{}{})
		f.waitForCount(1, `outlog_inbox`)
		require.Zero(t, f.count(`outlog_parked`))
		require.Len(t, endpoint.calls, 1)

		close(release)
		f.exec(`UPDATE outlog_consumers SET paused = 0`)
		f.waitForCount(4, `outlog_inbox`)
	})
}

// TestRedrivenGoesFirst: under OnDead Skip, a dead event is redriven while a later one
// of its aggregate waits for a slot. It goes first.
func TestRedrivenGoesFirst(t *testing.T) {
	f := newFixture(t)
	var repaired atomic.Bool
	entered, release := make(chan struct{}), make(chan struct{})
	endpoint := &fakeEndpoint{respond: func(_ context.Context, e placedEvent) error {
		switch {
		case e.AggregateID == "a" && !repaired.Load():
			return consumer.Permanent(errors.New("dead"))
		case e.AggregateID == "slow" && repaired.CompareAndSwap(false, true):
			close(entered)
			<-release
			return consumer.Outage(errors.New("no route to host"))
		}
		return nil
	}}
	opts := doOptions(endpoint)
	opts.OnDead = consumer.Skip
	opts.Concurrency = 1

	f.appendPlaced("a")
	f.run(unavailableSource{}, opts)
	f.waitForValue("dead", `SELECT state FROM outlog_parked WHERE position = 1`)

	f.appendPlaced("slow")
	testkit.Receive(t, entered)
	f.appendPlaced("a")
	_, err := admin.Redrive(t.Context(), f.db, admin.Selector{All: true}, "")
	require.NoError(t, err)
	close(release)

	f.waitForCount(3, `outlog_inbox`)
	require.Equal(t, []string{"a1", "a1", "a2"}, endpoint.callsFor("a"))
}

// TestLaterUnblocksARedrivenEvent: under OnDead Skip, a dead event is redriven and waits for a
// later one of its aggregate, whose handler then returns Later.
func TestLaterUnblocksARedrivenEvent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		var calls atomic.Int64
		endpoint := &fakeEndpoint{respond: func(ctx context.Context, _ placedEvent) error {
			switch calls.Add(1) {
			case 1:
				return consumer.Permanent(errors.New("dead"))
			case 2:
				_, err := admin.Redrive(ctx, f.db, admin.Selector{All: true}, "")
				assert.NoError(t, err)
				return consumer.Later(errors.New("not now"), time.Second)
			}
			return nil
		}}
		opts := withPoll(doOptions(endpoint), time.Second)
		opts.OnDead = consumer.Skip
		f.appendPlaced("a", "a")

		f.run(nil, opts)
		time.Sleep(5 * time.Second)

		require.Equal(t, []string{"a1", "a2", "a1", "a2"}, endpoint.callsFor("a"))
	})
}

// TestStopBeginsNoEffect: a stop waits for the effects at work, and does not
// begin those that wait for a slot.
func TestStopBeginsNoEffect(t *testing.T) {
	f := newFixture(t)
	f.appendPlaced("a", "b", "c")
	endpoint, entered, release := newBlockingEndpoint()
	opts := doOptions(endpoint)
	opts.Concurrency = 1
	c, err := consumer.New(f.db, f.log, unavailableSource{}, opts)
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- c.Run(ctx) }()
	testkit.Receive(t, entered)

	cancel()
	send(t, release, struct{}{})
	require.NoError(t, testkit.Receive(t, done))

	require.Len(t, endpoint.calls, 1)
	f.waitForCount(1, `outlog_inbox`)
	require.Zero(t, f.count(`outlog_parked`))
	close(release)
}

// TestDrainCutsOffSlowEffects: past the drain time a handler's context ends, and no
// attempt is counted.
func TestDrainCutsOffSlowEffects(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		f.appendPlaced("a")
		endpoint := &fakeEndpoint{respond: func(ctx context.Context, _ placedEvent) error {
			<-ctx.Done()
			return ctx.Err()
		}}
		opts := withPoll(doOptions(endpoint), time.Minute)
		opts.DrainTimeout = 3 * time.Second
		opts.HandlerTimeout = time.Hour

		c, stop := f.run(unavailableSource{}, opts)
		time.Sleep(time.Minute)
		require.Contains(t, c.Status().Handling, "Placed ")
		require.GreaterOrEqual(t, c.Status().HandlingFor, 50*time.Second)
		require.False(t, c.Status().Overdue, "it may take an hour, and holds up no other event")

		start := time.Now()
		stop()
		require.WithinDuration(t, start.Add(opts.DrainTimeout), time.Now(), time.Second)
		f.waitForValue("retrying", `SELECT state FROM outlog_parked`)
		require.EqualValues(t, 0, f.queryInt(`SELECT attempts FROM outlog_parked`))
		f.waitForCount(0, `outlog_attempts`)
	})
}

// Another process resets the consumer while a Do handler runs. That call's result is dropped, and the event
// is handled again.
func TestEffectOfAnOlderGenerationIsNotRecorded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		f.appendPlaced("a")
		release := make(chan struct{})
		endpoint := &fakeEndpoint{respond: func(context.Context, placedEvent) error {
			<-release
			return nil
		}}
		_, stop := f.run(unavailableSource{}, withPoll(doOptions(endpoint), time.Second))
		synctest.Wait()

		f.exec(`UPDATE outlog_consumers SET generation = generation + 1`)
		time.Sleep(2500 * time.Millisecond) // the consumer has seen it, and that nothing else happens
		send(t, release, struct{}{})
		time.Sleep(2 * time.Second)
		require.Len(t, endpoint.callsFor("a"), 2, "it is called again, for the new generation")
		f.waitForCount(0, `outlog_inbox`)

		close(release)
		f.waitForCount(1, `outlog_inbox`)
		stop()
		require.Zero(t, endpoint.overlaps)
	})
}

// TestResetWaitsForEffects: a reset waits for running effects, and is refused when
// they do not end in time.
func TestResetWaitsForEffects(t *testing.T) {
	f := newFixture(t)
	f.appendPlaced("a")
	endpoint, entered, release := newBlockingEndpoint()
	opts := doOptions(endpoint)
	opts.DrainTimeout = 10 * time.Millisecond
	opts.Clear = func(context.Context, *store.Tx, int64) error { return nil }
	f.run(unavailableSource{}, opts)
	testkit.Receive(t, entered)

	require.ErrorContains(t, f.reset("beginning"), consumer.ErrEffectsRunning.Error())

	close(release)
	f.waitForCount(1, `outlog_inbox`)
	require.NoError(t, f.reset("beginning"))
	testkit.Receive(t, entered)
	f.waitForCount(1, `outlog_inbox`)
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

// TestUnstoredResultIsLoggedOnce: a result that cannot be stored is tried again,
// and logged when that begins and when it is over.
func TestUnstoredResultIsLoggedOnce(t *testing.T) {
	f := newFixture(t)
	var out bytes.Buffer
	const failedCommits = 3
	failures := 0 // of one effect, so of one goroutine
	opts := doOptions(&fakeEndpoint{})
	opts.Logger = slog.New(slog.NewTextHandler(&out, nil))
	opts.Failpoint = func(point string) error {
		if point == failpoint.ConsumerAfterHandler {
			failures++
			if failures <= failedCommits {
				return errors.New("disk full")
			}
		}
		return nil
	}

	c, stop := f.run(unavailableSource{}, opts)
	require.NoError(t, f.waitApplied(c, f.appendPlaced("a")))
	stop()

	require.Greater(t, failures, failedCommits)
	require.Equal(t, 1, strings.Count(out.String(), "deliveries are blocked by the database"), out.String())
	require.Equal(t, 1, strings.Count(out.String(), "deliveries are stored again"), out.String())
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

// A paused consumer reports its new position after a reset, without waiting for its next batch.
func TestStatusAfterReset(t *testing.T) {
	f := newFixture(t)
	c, _ := f.run(nil, withPoll(recordingOptions("c"), 20*time.Millisecond))
	require.NoError(t, f.waitApplied(c, f.appendPlaced("a")))
	f.exec(`UPDATE outlog_consumers SET paused = 1`)
	require.Eventually(t, func() bool { return c.Status().Paused }, testkit.Limit, time.Millisecond)
	last := f.appendPlaced("b", "c")

	f.requestReset("now")

	require.Eventually(t, func() bool { return c.Status().Position == last }, testkit.Limit, time.Millisecond)
}
