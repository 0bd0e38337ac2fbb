package flowcontrol

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/dev/testkit"
	"outlog/internal/engine/delivery"
	"outlog/internal/engine/dispatch"
)

// callCounter counts the calls of each tenant. The ids without a colon count as the tenant "".
type callCounter struct {
	mu             sync.Mutex
	begun, running map[string]int
}

func newCallCounter() *callCounter {
	return &callCounter{begun: map[string]int{}, running: map[string]int{}}
}

func (c *callCounter) around(do handler) handler {
	return func(ctx context.Context, id string) error {
		tenant := id[:max(strings.Index(id, ":"), 0)]
		c.mu.Lock()
		c.begun[tenant]++
		c.running[tenant]++
		c.mu.Unlock()

		defer func() {
			c.mu.Lock()
			defer c.mu.Unlock()
			c.running[tenant]--
		}()
		return do(ctx, id)
	}
}

func (c *callCounter) of(tenant string) (begun, running int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.begun[tenant], c.running[tenant]
}

func TestLimitAppliesOnlyToTenants(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, calls := newLogFixture(t), newCallCounter()
		f.appendEvents(slices.Concat(interleaved("acme", 1, 20), aggregates(20)))

		_, stop := f.handle(consumer.Options{TenantConcurrency: 2}, calls.around(func(ctx context.Context, _ string) error {
			return work(ctx, 10*time.Second)
		}))
		defer stop()
		advanceTime(5 * time.Second)

		_, ofTenant := calls.of("acme0")
		_, ofNone := calls.of("")
		require.Equal(t, 2, ofTenant)
		require.Equal(t, 6, ofNone)
	})
}

// With turns alone, the long jobs would collect all slots but one.
func TestFreeSlotGoesToTheTenantWithFewestCalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, calls := newLogFixture(t), newCallCounter()
		f.appendEvents(slices.Concat(interleaved("long", 1, 30), interleaved("short", 1, 200)))

		_, stop := f.handle(consumer.Options{TenantConcurrency: 8}, calls.around(func(ctx context.Context, id string) error {
			if strings.HasPrefix(id, "long") {
				return work(ctx, 20*time.Second)
			}
			return work(ctx, 500*time.Millisecond)
		}))
		defer stop()
		advanceTime(10 * time.Second)

		_, long := calls.of("long0")
		require.LessOrEqual(t, long, 4)
	})
}

func TestBigTenantStaysInTheLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, calls := newMeteredFixture(t), newCallCounter()
		f.appendEvents(slices.Concat(interleaved("big", 1, 1500), interleaved("small", 1, 200)))

		_, stop := f.handle(consumer.Options{TenantConcurrency: 4}, calls.around(func(ctx context.Context, _ string) error {
			return work(ctx, 500*time.Millisecond)
		}))
		defer stop()
		advanceTime(time.Second)
		require.InDelta(t, 64, f.count(`outlog_parked WHERE aggregate_id LIKE 'small%'`), 8)

		advanceTime(40 * time.Second)
		small, _ := calls.of("small0")
		require.Equal(t, 200, small)
		require.Zero(t, f.count(`outlog_parked`))
	})
}

func TestOutageAndLimitConcernTheTenantOnlyForHandlersAndWorkers(t *testing.T) {
	refusals := map[string]dispatch.Result{
		"outage": {Verdict: dispatch.Outage},
		"limit":  {Verdict: dispatch.RateLimited, After: 10 * time.Minute},
	}
	for name, refusal := range refusals {
		// healthyDelay returns the longest wait of a healthy tenant's events, which come a minute after the refusals.
		healthyDelay := func(capacity func() int) (delay time.Duration) {
			synctest.Test(t, func(t *testing.T) {
				f, to := newLogFixture(t), newTenantReceiver(t, refusal, rtt)
				f.appendEvents(interleaved("bad:", 1, 30))
				stop := f.run(dispatch.Settings{Sender: to, Capacity: capacity, Schedule: dispatch.Schedule{Batch: 1, TenantConcurrency: 4}})
				advanceTime(time.Minute)
				f.appendEvents(interleaved("good", 1, 4))
				advanceTime(11 * time.Minute)
				stop()

				require.Equal(t, 4, to.accepted["good0"])
				delay = to.delays["good0"]
			})
			return delay
		}

		require.Less(t, healthyDelay(func() int { return 8 }), 2*rtt, "workers, %s", name)
		require.Greater(t, healthyDelay(nil), 2*rtt, "one receiver, %s", name)
	}

	for name, refusal := range map[string]error{
		"outage":    consumer.Outage(errors.New("connection refused")),
		"throttled": consumer.Throttled(errors.New("429"), 10*time.Minute),
	} {
		synctest.Test(t, func(t *testing.T) {
			f, calls := newLogFixture(t), newCallCounter()
			f.appendEvents(interleaved("bad", 3, 240))
			c, stop := f.handle(consumer.Options{TenantConcurrency: 4}, calls.around(func(_ context.Context, id string) error {
				if strings.HasPrefix(id, "bad") {
					return refusal
				}
				return nil
			}))
			defer stop()
			advanceTime(time.Minute)
			require.Zero(t, c.Status().PausedSince, name)

			f.appendEvents(interleaved("good", 1, 20))
			advanceTime(time.Millisecond)
			good, _ := calls.of("good0")
			bad, _ := calls.of("bad0")
			require.Equal(t, 20, good, name)
			require.Less(t, bad, 40, "%s: only probes", name)
		})
	}
}

func TestOutageOfIDsWithoutColonConcernsAll(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newLogFixture(t)
		f.appendEvents(aggregates(1))

		c, stop := f.handle(consumer.Options{TenantConcurrency: 4}, func(context.Context, string) error {
			return consumer.Outage(errors.New("connection refused"))
		})
		defer stop()
		advanceTime(time.Second)

		require.NotZero(t, c.Status().PausedSince)
	})
}

// With a pattern, the ids without a colon come from a file of their own.
func TestFailingMainFileHoldsNoTenant(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, to := newLogFixture(t), &switchableReceiver{answer: func(e dispatch.Event) dispatch.Result {
			if strings.Contains(e.AggregateID, ":") {
				return dispatch.Result{Verdict: dispatch.Delivered}
			}
			return status(500, 0)
		}}
		settings := to.settings()
		settings.MultiTenant = true
		f.appendEvents(aggregates(40))
		defer f.run(settings)()
		advanceTime(10500 * time.Millisecond)

		f.appendEvents(interleaved("acme", 1, 5))
		advanceTime(time.Millisecond)
		require.Len(t, to.acceptedIDs(), 5)
	})
}

func TestLargestBacklogsOfALongLogAreEstimated(t *testing.T) {
	testkit.OnlyInCI(t)
	f := newLogFixture(t)
	_, stop := f.handle(consumer.Options{TenantConcurrency: 4}, func(context.Context, string) error { return nil })
	require.Eventually(t, func() bool { return f.count(`outlog_consumers WHERE has_tenants`) == 1 }, testkit.Limit, time.Millisecond)
	stop()
	f.appendEvents(slices.Concat(interleaved("early", 3, 12_000), aggregates(3000), interleaved("late", 1, 7000)))

	backlogs, err := delivery.LargestBacklogs(t.Context(), f.db.Reader(), "c", 0, 5)

	require.NoError(t, err)
	require.Len(t, backlogs, 4)
	require.Equal(t, "late0", backlogs[0].Name)
	require.InEpsilon(t, 7000, backlogs[0].Events, 0.1)
	for _, early := range backlogs[1:] {
		require.InEpsilon(t, 4000, early.Events, 0.1)
	}
}

// A checkpoint must not read the due time of every tenant.
func TestWaitingTenantsCostTheOthersLittle(t *testing.T) {
	testkit.OnlyInCI(t)
	costNextTo := func(waiting int) (cost time.Duration) {
		synctest.Test(t, func(t *testing.T) {
			f := newLogFixture(t)
			f.appendEvents(interleaved("waits", waiting, waiting))
			_, stop := f.handle(consumer.Options{TenantConcurrency: 4}, func(_ context.Context, id string) error {
				if strings.HasPrefix(id, "waits") {
					return consumer.Later(nil, time.Hour)
				}
				return nil
			})
			defer stop()
			advanceTime(time.Second)

			before := testkit.ProcessorTime(t)
			for _, id := range interleaved("healthy", 1, 200) {
				f.appendEvents([]string{id})
				advanceTime(200 * time.Millisecond)
			}
			cost = testkit.ProcessorTime(t) - before
		})
		return cost
	}

	few, many := costNextTo(5), costNextTo(5000)
	t.Log("next to 5 tenants:", few, "and next to 5,000:", many)
	require.Less(t, many, 3*few)
}
