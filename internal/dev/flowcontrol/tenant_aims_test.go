package flowcontrol

import (
	"cmp"
	"context"
	"errors"
	"flag"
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
	"outlog/internal/dev/testkit"
)

var printsAims = flag.Bool("aims", false, "run the benchmark of TenantConcurrency")

// Values of TenantConcurrency, next to the default of 8 slots.
const (
	withoutTenants = 0
	halfOfTheSlots = 4
)

// handler is a Do handler that gets the aggregate's id.
type handler func(ctx context.Context, id string) error

// handle starts a consumer with one Do route, and returns it with a function that stops it.
func (f *logFixture) handle(opts consumer.Options, do handler) (c *consumer.Consumer, stop func()) {
	opts.Name = cmp.Or(opts.Name, "c")
	opts.Start = consumer.Beginning
	opts.Logger = silent
	opts.Poll = 5 * time.Second
	opts.DrainTimeout = time.Millisecond
	opts.BackoffMin = cmp.Or(opts.BackoffMin, time.Second)
	opts.Routes = []consumer.Route{consumer.Do("Placed", func(ctx context.Context, e consumer.Event[int]) error {
		return do(ctx, e.AggregateID)
	})}
	c, err := consumer.New(f.db, f.log.Engine(), nil, opts)
	require.NoError(f.t, err)

	ctx, cancel := context.WithCancel(f.t.Context())
	ended := make(chan error, 1)
	go func() { ended <- c.Run(ctx) }()
	return c, func() {
		cancel()
		require.NoError(f.t, <-ended)
	}
}

// work takes a while, unless ctx ends.
func work(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
	return ctx.Err()
}

// interleaved returns the ids of count aggregates, whose tenants alternate.
func interleaved(name string, tenants, count int) (ids []string) {
	for i := range count {
		ids = append(ids, fmt.Sprint(name, i%tenants, ":", i))
	}
	return ids
}

// waitBehindBacklog appends one event behind a backlog of jobs of 2 s. It returns how long that event waits, up to
// patience, and how many other calls begin meanwhile.
func waitBehindBacklog(t *testing.T, opts consumer.Options, backlog []string, patience time.Duration) (wait time.Duration, callsFirst int64) {
	f := newLogFixture(t)
	f.appendEvents(backlog)

	var calls atomic.Int64
	callsBeforeSmall := make(chan int64, 1)
	_, stop := f.handle(opts, func(ctx context.Context, id string) error {
		if id == "small:1" {
			callsBeforeSmall <- calls.Load()
			return nil
		}
		// The calls end one at a time.
		return work(ctx, 2*time.Second+time.Duration(calls.Add(1)%8)*10*time.Millisecond)
	})
	defer stop()
	time.Sleep(3 * time.Second)

	callsBefore, appendedAt := calls.Load(), time.Now()
	f.appendEvents([]string{"small:1"})
	select {
	case callsThen := <-callsBeforeSmall:
		return time.Since(appendedAt), callsThen - callsBefore
	case <-time.After(patience):
		return patience, calls.Load() - callsBefore
	}
}

// waitAmongHangingTenants returns the median wait of a healthy tenant's events, while those of 25 tenants time out.
func waitAmongHangingTenants(t *testing.T, perTenant int) time.Duration {
	const healthyEvents, interval = 60, 7 * time.Second
	f := newLogFixture(t)
	f.appendEvents(interleaved("hangs", 25, 250))

	var mu sync.Mutex
	calledAt := map[string]time.Time{}
	_, stop := f.handle(consumer.Options{TenantConcurrency: perTenant}, func(ctx context.Context, id string) error {
		if strings.HasPrefix(id, "hangs") {
			return work(ctx, time.Hour)
		}
		mu.Lock()
		defer mu.Unlock()
		calledAt[id] = time.Now()
		return nil
	})

	ids, began := interleaved("healthy", 1, healthyEvents), time.Now()
	for _, id := range ids {
		f.appendEvents([]string{id})
		time.Sleep(interval)
	}
	stop()

	var waits []time.Duration
	for i, id := range ids {
		waits = append(waits, cmp.Or(calledAt[id], time.Now()).Sub(began)-time.Duration(i)*interval)
	}
	return median(waits)
}

func median(values []time.Duration) time.Duration {
	return slices.Sorted(slices.Values(values))[len(values)/2]
}

// deathsInSharedOutage fails every call for a while, during which events keep coming. It returns the dead events and the calls.
func deathsInSharedOutage(t *testing.T, perTenant int, ids []string) (dead int, calls int64) {
	f := newLogFixture(t)
	var isBack atomic.Bool
	var failed atomic.Int64
	// An event has used its attempts before the next one comes, so the jitter of its backoff decides nothing.
	opts := consumer.Options{TenantConcurrency: perTenant, MaxAttempts: 4, BackoffMin: 10 * time.Millisecond}
	_, stop := f.handle(opts, func(context.Context, string) error {
		if isBack.Load() {
			return nil
		}
		failed.Add(1)
		return errors.New("the provider answers 500")
	})
	defer stop()

	for _, id := range ids {
		f.appendEvents([]string{id})
		time.Sleep(time.Second)
	}
	isBack.Store(true)
	advanceTime(time.Minute)

	require.Zero(t, f.count(`outlog_parked WHERE state <> 'dead'`))
	return f.count(`outlog_parked`), failed.Load()
}

// processorTimePerEvent lets a new consumer handle all events of the log, with calls that do nothing.
func (f *logFixture) processorTimePerEvent(opts consumer.Options) time.Duration {
	t, events := f.t, int64(f.count(`outbox`))

	before := testkit.ProcessorTime(t)
	c, stop := f.handle(opts, func(context.Context, string) error { return nil })
	defer stop()
	require.Eventually(t, func() bool { return c.Status().Applied == events }, testkit.Limit, 10*time.Millisecond)
	return (testkit.ProcessorTime(t) - before) / time.Duration(events)
}

func TestSmallTenantGetsTheNextFreeSlot(t *testing.T) {
	for name, c := range map[string]struct {
		opts    consumer.Options
		backlog []string
	}{
		"next to a tenant at its limit": {consumer.Options{TenantConcurrency: halfOfTheSlots}, interleaved("big", 1, 1500)},
		"with all slots busy":           {consumer.Options{TenantConcurrency: halfOfTheSlots, Concurrency: 1}, interleaved("big", 1, 1500)},
		"behind ids without a colon":    {consumer.Options{TenantConcurrency: 1}, aggregates(1500)},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				wait, callsFirst := waitBehindBacklog(t, c.opts, c.backlog, time.Minute)

				require.Zero(t, callsFirst)
				require.Less(t, wait, 2*time.Second)
			})
		})
	}
}

func TestHangingTenantsLeaveHalfOfTheSlots(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		require.Less(t, waitAmongHangingTenants(t, halfOfTheSlots), time.Second)
	})
}

func TestSharedOutageKillsNoMoreWithTenants(t *testing.T) {
	var want int
	synctest.Test(t, func(t *testing.T) { want, _ = deathsInSharedOutage(t, withoutTenants, aggregates(40)) })

	for _, tenants := range testkit.Sample([]int{3, 1, 12, 40}) {
		synctest.Test(t, func(t *testing.T) {
			dead, _ := deathsInSharedOutage(t, halfOfTheSlots, interleaved("t", tenants, 40))
			require.LessOrEqual(t, dead, want, "%d tenants", tenants)
		})
	}
}

// TestTenantAims prints the figures of docs/reference/benchmarks.md, each with and without TenantConcurrency.
func TestTenantAims(t *testing.T) {
	if !*printsAims {
		testkit.RunsElsewhere(t, "go test ./internal/dev/flowcontrol -run TestTenantAims -v -aims")
	}
	settings := []int{withoutTenants, halfOfTheSlots}

	t.Run("backlog", func(t *testing.T) {
		for _, perTenant := range settings {
			wait, callsFirst := waitBehindBacklog(t, consumer.Options{TenantConcurrency: perTenant}, interleaved("big", 1, 100_000), 5*time.Second)
			t.Logf("limit %d: a small tenant waits %v (at most 5 s are measured), and %d calls go first", perTenant, wait, callsFirst)
		}
	})

	const events, rounds = 30_000, 5
	for _, c := range []struct {
		name    string
		backlog []string
	}{
		{"one tenant", interleaved("t", 1, events)},
		{"5000 interleaved", interleaved("t", 5000, events)},
		{"5000 one after another", slices.Sorted(slices.Values(interleaved("t", 5000, events)))},
	} {
		t.Run(c.name, func(t *testing.T) {
			f := newLogFixture(t)
			f.appendEvents(c.backlog)

			times := map[int][]time.Duration{}
			for round := range rounds {
				for _, perTenant := range settings {
					opts := consumer.Options{Name: fmt.Sprint("c", round, "-", perTenant), TenantConcurrency: perTenant}
					times[perTenant] = append(times[perTenant], f.processorTimePerEvent(opts))
				}
			}
			with, without := median(times[halfOfTheSlots]), median(times[withoutTenants])
			t.Logf("%v for an event, and %v without the setting: %.2f times", with, without, float64(with)/float64(without))
		})
	}

	t.Run("failures", func(t *testing.T) {
		for _, perTenant := range settings {
			synctest.Test(t, func(t *testing.T) {
				t.Logf("limit %d: among 25 hanging tenants, the median wait is %v", perTenant, waitAmongHangingTenants(t, perTenant))
			})
			synctest.Test(t, func(t *testing.T) {
				dead, calls := deathsInSharedOutage(t, perTenant, interleaved("t", 3, 300))
				t.Logf("limit %d: five minutes without the provider of 3 tenants cost %d dead events and %d calls", perTenant, dead, calls)
			})
		}
	})
}
