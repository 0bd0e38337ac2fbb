package consumer_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/base/failpoint"
	"outlog/internal/base/private"
	"outlog/internal/dev/testkit"
	"outlog/store"
)

// TestOutageInTheMiddleOfABatch: what came before it is applied, the cursor is
// just before the event, nothing is counted or parked, and it continues in order.
func TestOutageInTheMiddleOfABatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		last := f.appendPlaced("a", "b", "c", "b")
		outageEnd := time.Now().Add(time.Hour)
		calls := 0
		c, _ := f.run(unavailableSource{}, withPoll(applyOptions("c", recordThen("c", func(e placedEvent) error {
			if e.AggregateID == "c" && time.Now().Before(outageEnd) {
				calls++
				require.Equal(t, 1, e.Attempt)
				return consumer.Outage(errors.New("no route to host"))
			}
			return nil
		})), time.Minute))

		time.Sleep(59 * time.Minute)
		require.Equal(t, "a1 b1", f.effects("c"))
		f.waitForValue("2", `SELECT position FROM outlog_consumers`)
		require.Zero(t, f.count(`outlog_parked`))
		require.Zero(t, f.count(`outlog_attempts`))
		require.Contains(t, c.Status().PausedReason, "no route to host")
		require.False(t, c.Status().PausedSince.IsZero())

		time.Sleep(3 * time.Minute)
		require.NoError(t, f.waitApplied(c, last))
		require.Equal(t, "a1 b1 c1 b2", f.effects("c"))
		require.Zero(t, c.Status().PausedSince)
		// One probe every 10 s (maxProbeInterval) makes 360 calls in an hour, and the first ones come faster.
		require.Less(t, calls, 400, "the pauses grow to 10 s")
		require.Equal(t, int64(calls), c.Status().Outages)
		require.Equal(t, uint64(4), c.Status().Engine.Latency.Count)
		require.Greater(t, c.Status().Engine.Latency.Sum, (2 * time.Hour).Seconds(), "two of them waited")
	})
}

// manyAggregates is twice the number of failing aggregates that trips the circuit breaker.
const manyAggregates = 40

// When the events of many aggregates fail in a row, the consumer reports that and backs off until one
// succeeds.
func TestManyFailuresTripTheCircuitBreaker(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		f.appendPlaced(numberedIDs("k", manyAggregates)...)
		var broken atomic.Bool
		broken.Store(true)
		var out testkit.Lines
		opts := applyOptions("c", recordThen("c", func(e placedEvent) error {
			if broken.Load() {
				return errors.New("all of them")
			}
			return nil
		}))
		opts.BackoffMin = time.Second
		opts.BackoffMax = time.Second
		opts.MaxAttempts = 1000
		opts.Poll = time.Second
		opts.Logger = slog.New(slog.NewTextHandler(&out, nil))

		c, _ := f.run(unavailableSource{}, opts)
		time.Sleep(10 * time.Second)
		require.Equal(t, "events of many aggregates fail in a row", c.Status().PausedReason)

		broken.Store(false)
		// After ordinary failures, probes are at most a second apart (maxProbeIntervalOnFailures).
		time.Sleep(15 * time.Second)
		require.Zero(t, c.Status().PausedSince)
		f.waitForCount(manyAggregates, `effects`)
		require.Equal(t, 1, strings.Count(out.String(), "backing off after failures"), "one line at its start")
		require.Contains(t, out.String(), "paused_for=")
	})
}

// TestPermanentFailuresDoNotTripTheBreaker: many events that can never be applied are dead at
// once, and later events do not wait.
func TestPermanentFailuresDoNotTripTheBreaker(t *testing.T) {
	failPermanently := func(placedEvent) error { return consumer.Permanent(errors.New("no use")) }
	for name, route := range map[string]consumer.Route{
		"Apply": consumer.Apply("Placed", recordThen("c", failPermanently)),
		"Do":    doRoute(failPermanently),
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFixture(t)
				f.appendPlaced(numberedIDs("k", manyAggregates)...)
				var out testkit.Lines
				opts := baseOptions("c")
				opts.Routes = []consumer.Route{route}
				opts.Logger = slog.New(slog.NewTextHandler(&out, nil))

				f.run(unavailableSource{}, opts)
				f.waitForCount(manyAggregates, `outlog_parked WHERE state = 'dead'`)
				require.NotContains(t, out.String(), "backing off after failures")
			})
		})
	}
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
		f := newFixtureWithStore(t, store.Options{Engine: private.StoreOptions{Failpoint: slowSync}})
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
