package flowcontrol

import (
	"context"
	"fmt"
	"math/rand/v2"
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
	"outlog/internal/engine/dispatch"
	"outlog/internal/engine/parked"
	"outlog/store"
)

// tenantReceiver is a receiver for several tenants. It returns badResult for each call with an event of the
// tenant "bad".
type tenantReceiver struct {
	t *testing.T

	mu          sync.Mutex
	badResult   dispatch.Result
	badDuration time.Duration // for such a call
	badInFlight int           // of those
	badCalls    int           // those so far
	versions    map[string]int64
	delays      map[string]time.Duration // the longest of each tenant
	accepted    map[string]int
}

func newTenantReceiver(t *testing.T, trouble dispatch.Result, takes time.Duration) *tenantReceiver {
	return &tenantReceiver{t: t, badResult: trouble, badDuration: takes, versions: map[string]int64{}, delays: map[string]time.Duration{}, accepted: map[string]int{}}
}

func (recv *tenantReceiver) Send(_ context.Context, events []dispatch.Event) dispatch.Result {
	recv.mu.Lock()
	defer recv.mu.Unlock()
	r, takes := dispatch.Result{Verdict: dispatch.Delivered}, rtt
	if slices.ContainsFunc(events, func(e dispatch.Event) bool { return strings.HasPrefix(e.AggregateID, "bad:") }) {
		r, takes = recv.badResult, recv.badDuration
		recv.badCalls++
		recv.badInFlight++
		defer func() { recv.badInFlight-- }()
		if recv.badInFlight == 8 && !r.IsOutage() {
			recv.t.Error("one tenant has every request")
		}
	}
	recv.mu.Unlock()
	time.Sleep(takes)
	recv.mu.Lock()
	for i := 0; r.OK() && i < len(events); i++ {
		e := events[i]
		tenant, _, _ := strings.Cut(e.AggregateID, ":")
		if e.AggregateVersion <= recv.versions[e.AggregateID] {
			recv.t.Errorf("%s got version %d after %d", e.AggregateID, e.AggregateVersion, recv.versions[e.AggregateID])
		}
		recv.versions[e.AggregateID] = e.AggregateVersion
		recv.accepted[tenant]++
		recv.delays[tenant] = max(recv.delays[tenant], time.Since(e.CreatedAt))
	}
	return r
}

func (recv *tenantReceiver) heal() {
	recv.mu.Lock()
	defer recv.mu.Unlock()
	recv.badResult, recv.badDuration = dispatch.Result{Verdict: dispatch.Delivered}, rtt
}

func (recv *tenantReceiver) settings(batch int) dispatch.Settings {
	return dispatch.Settings{Sender: recv, MultiTenant: true, Schedule: dispatch.Schedule{Batch: batch, MaxAttempts: 3}}
}

func ofTenant(random *rand.Rand, tenant string, events, aggregates int) (ids []string) {
	for range events {
		ids = append(ids, fmt.Sprint(tenant, ":", random.IntN(aggregates)))
	}
	return ids
}

func (f *logFixture) count(from string) (n int) {
	require.NoError(f.t, f.db.Reader().QueryRow(`SELECT count(*) FROM `+from).Scan(&n))
	return n
}

// TestRandomTenantsTakeTurns: whatever one tenant does, the events of the others arrive within seconds, and its own
// arrive once its trouble has ended.
func TestRandomTenantsTakeTurns(t *testing.T) {
	type trouble struct {
		name   string
		result dispatch.Result
		takes  time.Duration
	}
	seed := testkit.Seed(t)
	for _, bad := range testkit.Sample([]trouble{
		{"floods", dispatch.Result{Verdict: dispatch.Delivered}, 2 * time.Second},
		{"fails", status(500, 0), rtt},
		{"is refused", status(503, 0), rtt},
		{"is held", status(429, 60), rtt},
		{"hangs", dispatch.Result{TooLarge: true}, 30 * time.Second},
		{"hangs again", dispatch.Result{}, 15 * time.Second},
	}) {
		for i, mode := range testkit.SampleEvery(5, []string{"single", "rate", "workers", "batch", "batch and rate"}) {
			t.Run(bad.name+", "+mode, func(t *testing.T) {
				t.Parallel()
				synctest.Test(t, func(t *testing.T) {
					random := rand.New(rand.NewPCG(seed, uint64(i)))
					f, to := newMeteredFixture(t), newTenantReceiver(t, bad.result, bad.takes)
					s := to.settings(1)
					if strings.Contains(mode, "batch") {
						s.Batch = 20
					}
					if strings.Contains(mode, "rate") {
						s.Rate = dispatch.Rate{PerSecond: 10, CountsRequests: true}
					}
					if mode == "workers" {
						s.Capacity = func() int { return 8 }
					}
					backlog := ofTenant(random, "bad", 1100+random.IntN(200), []int{40, 5000}[random.IntN(2)])
					f.appendEvents(backlog)
					stop := f.run(s)
					advanceTime(time.Second)
					want := map[string]int{"bad": len(backlog)}
					for round := range 12 {
						tenant, n := fmt.Sprint("good", random.IntN(3)), 1+random.IntN(5)
						f.appendEvents(slices.Concat(ofTenant(random, tenant, n, 4), ofTenant(random, "bad", 3, 5000)))
						want[tenant] += n
						want["bad"] += 3
						advanceTime(time.Duration(5000+random.IntN(9000)) * time.Millisecond)
						if round == 6 && bad.takes == rtt {
							stop()
							stop = f.run(s)
						}
					}
					to.mu.Lock()
					for tenant, n := range want {
						if tenant != "bad" {
							require.Equal(t, n, to.accepted[tenant], tenant)
							require.Less(t, to.delays[tenant], 5*time.Second, tenant)
						}
					}
					if !bad.result.OK() {
						require.Less(t, to.badCalls, 400, "calls for the tenant in trouble")
					}
					to.mu.Unlock()
					to.heal()
					advanceTime(5 * time.Minute)
					stop()
					require.Equal(t, want, to.accepted)
					require.Zero(t, f.count(`outlog_parked`))
				})
			})
		}
	}
}

// TestBacklogsShareTheTarget: no backlog waits for another. Events in the window and in rows take turns too, so the parts differ.
func TestBacklogsShareTheTarget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		random := rand.New(rand.NewPCG(testkit.Seed(t), 0))
		f, to := newLogFixture(t), newTenantReceiver(t, dispatch.Result{}, rtt)
		f.appendEvents(slices.Concat(ofTenant(random, "a", 1200, 5000), ofTenant(random, "b", 600, 5000), ofTenant(random, "c", 150, 5000)))
		s := to.settings(1)
		s.Rate.PerSecond = 10
		stop := f.run(s)
		advanceTime(30 * time.Second)
		stop()
		for _, tenant := range []string{"a", "b", "c"} {
			require.Greater(t, to.accepted[tenant], 70, "%v", to.accepted)
		}
	})
}

// TestTroubleOfAllTenantsConcernsTheTarget: an outage and a limit cost no more calls than without tenants.
func TestTroubleOfAllTenantsConcernsTheTarget(t *testing.T) {
	testkit.OnlyWhole(t)
	seed := testkit.Seed(t)
	during := func(t float64, _ []dispatch.Event) bool { return t < 60 }
	for name, c := range map[string]struct {
		receiver     func() answer
		seconds, not int
	}{
		"down":  {func() answer { return refusesWhen(during, dispatch.Result{Verdict: dispatch.Outage}) }, 80, 50},
		"500":   {func() answer { return refusesWhen(during, status(500, 0)) }, 100, 200},
		"limit": {func() answer { return tokenBucket(10, 10, rtt, 429, false) }, 70, 300},
		"held":  {func() answer { return perMinute(300, 429, true) }, 70, 50},
	} {
		for _, tenants := range []int{3, 1, 100} {
			t.Run(fmt.Sprint(name, ", ", tenants), func(t *testing.T) {
				t.Parallel()
				synctest.Test(t, func(t *testing.T) {
					const events = 600
					f, to := newLogFixture(t), newReceiver(seed, events, c.receiver())
					var ids []string
					for i := range events {
						ids = append(ids, fmt.Sprint("t", i%tenants, ":", i))
					}
					f.appendEvents(ids)
					stop := f.run(dispatch.Settings{Sender: to, MultiTenant: true, Schedule: dispatch.Schedule{Batch: 1, MaxAttempts: 3}})
					advanceTime(time.Duration(c.seconds) * time.Second)
					stop()
					require.Len(t, to.times, events)
					require.Less(t, to.refused, c.not)
				})
			})
		}
	}
}

// TestSmallTenantsShareBatches: a limit on requests is still used for many events each.
func TestSmallTenantsShareBatches(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, to := newLogFixture(t), newReceiver(1, 600, accepts)
		var ids []string
		for i := range 600 {
			ids = append(ids, fmt.Sprint("t", i%300, ":", i))
		}
		f.appendEvents(ids)
		stop := f.run(dispatch.Settings{Sender: to, MultiTenant: true, Schedule: dispatch.Schedule{Batch: 50, Rate: dispatch.Rate{PerSecond: 1, CountsRequests: true}}})
		<-to.done
		stop()
		require.LessOrEqual(t, to.passed, 13)
	})
}

// TestRandomSuccessorsGetNoOldEvents: wherever a predecessor's event is when its name is taken, it is not sent
// afterwards and holds nothing up, until an operator asks for it.
func TestRandomSuccessorsGetNoOldEvents(t *testing.T) {
	seed := testkit.Seed(t)
	for history := range uint64(testkit.Sized(3, 12)) {
		synctest.Test(t, func(t *testing.T) {
			random := rand.New(rand.NewPCG(seed, history))
			trouble := []dispatch.Result{status(500, 0), {Verdict: dispatch.Dead}, {Verdict: dispatch.Outage}}[random.IntN(3)]
			f, to := newMeteredFixture(t), newTenantReceiver(t, trouble, time.Duration(random.IntN(3000))*time.Millisecond+rtt)
			s := to.settings(1 + 9*random.IntN(2))
			old := 1 + random.IntN([]int{10, 1500}[random.IntN(2)])
			f.appendEvents(slices.Concat(ofTenant(random, "bad", old, 1+random.IntN(old)), []string{"badge:1"}))
			stop := f.run(s)
			advanceTime(time.Duration(random.IntN(20_000)) * time.Millisecond)
			stopped := random.IntN(3) == 0
			if stopped {
				stop()
			}
			require.NoError(t, f.db.Update(t.Context(), func(tx *store.Tx) error { return parked.RecordSuccession(t.Context(), tx, "bad") }))
			if stopped {
				stop = f.run(s)
			}
			advanceTime(time.Millisecond)
			to.heal()
			f.appendEvents(ofTenant(random, "bad", 20, 10))
			advanceTime(time.Minute)
			require.Equal(t, map[string]int{"bad": 20, "badge": 1}, to.accepted)
			require.Equal(t, old, f.count(`outlog_parked WHERE `+parked.IsOfPredecessor))

			var id, aggregate string
			require.NoError(t, f.db.Reader().QueryRow(`SELECT event_id, aggregate_id FROM outbox WHERE position = 1`).Scan(&id, &aggregate))
			f.appendEvents([]string{aggregate}) // It overtakes the event that the operator retries.
			advanceTime(time.Minute)
			to.mu.Lock()
			clear(to.versions)
			to.mu.Unlock()
			require.NoError(t, f.db.Update(t.Context(), func(tx *store.Tx) error {
				_, err := parked.Queue{Consumer: "c"}.Redrive(t.Context(), tx, parked.HistoryEntry{}, id)
				if err != nil {
					return err
				}
				_, err = consumer.Checks[0].Run(t.Context(), tx)
				return err
			}))
			advanceTime(time.Minute)
			stop()
			require.Equal(t, 22, to.accepted["bad"])
		})
	}
}

// TestFewHeldTenantsHoldNoOther: each has a Retry-After of its own.
func TestFewHeldTenantsHoldNoOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		random := rand.New(rand.NewPCG(testkit.Seed(t), 0))
		f, to := newLogFixture(t), newReceiver(1, 5, refusesWhen(hasBad, status(429, 600)))
		f.appendEvents(slices.Concat(ofTenant(random, "bad1", 20, 5000), ofTenant(random, "bad2", 20, 5000), ofTenant(random, "bad3", 20, 5000)))
		stop := f.run(dispatch.Settings{Sender: to, MultiTenant: true, Schedule: dispatch.Schedule{Batch: 1}})
		advanceTime(10 * time.Second)
		f.appendEvents(slices.Concat(ofTenant(random, "good", 5, 5000), ofTenant(random, "bad1", 20, 5000)))
		advanceTime(time.Second)
		stop()
		require.Len(t, to.times, 5)
	})
}

// TestValidEventsPassRejectedOnesOfTheirTenant also checks that a tenant whose every request fails costs
// few requests and no attempts.
func TestValidEventsPassRejectedOnesOfTheirTenant(t *testing.T) {
	seed := testkit.Seed(t)
	for _, code := range []int{422, 500} {
		for _, mode := range testkit.Sample([]string{"single", "workers", "batch"}) {
			t.Run(fmt.Sprint(code, ", ", mode), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					random := rand.New(rand.NewPCG(seed, uint64(code)))
					hasContact := func(_ float64, events []dispatch.Event) bool {
						return slices.ContainsFunc(events, func(e dispatch.Event) bool { return strings.Contains(e.AggregateID, "contact") })
					}
					contacts := func(n int) []string { return ofTenant(random, "acme:contact", n, 1<<30) }

					f, to := newLogFixture(t), newReceiver(seed, 1, refusesWhen(hasContact, status(code, 0)))
					s := dispatch.Settings{Sender: to, MultiTenant: true, Schedule: dispatch.Schedule{Batch: 1}}
					switch mode {
					case "workers":
						s.Capacity = func() int { return 8 }
					case "batch":
						s.Batch = 4
					}
					requests := func() (refused, passed int) {
						to.mu.Lock()
						defer to.mu.Unlock()
						return to.refused, to.passed
					}

					f.appendEvents(contacts(100))
					defer f.run(s)()
					advanceTime(3 * time.Minute)
					before, _ := requests()
					advanceTime(2*time.Minute + time.Duration(random.IntN(30_000))*time.Millisecond)
					after, _ := requests()
					require.InDelta(t, 5, after-before, 2, "probes")
					require.LessOrEqual(t, f.count(`outlog_parked WHERE attempts > 0`), 20)

					newer := map[int]int{422: 15, 500: 1}[code]
					f.appendEvents(slices.Concat(contacts(5+random.IntN(10)), []string{"acme:order"}, contacts(newer)))
					advanceTime(5 * time.Second)
					_, passed := requests()
					require.Equal(t, 1, passed, "the order")
				})
			})
		}
	}
}

func TestRejectedTenantLeavesTheRateToTheOthers(t *testing.T) {
	seed := testkit.Seed(t)
	synctest.Test(t, func(t *testing.T) {
		random := rand.New(rand.NewPCG(seed, 0))
		isBad := func(_ float64, events []dispatch.Event) bool { return strings.HasPrefix(events[0].AggregateID, "bad:") }
		f, to := newLogFixture(t), newReceiver(seed, 1, refusesWhen(isBad, status(422, 0)))
		f.appendEvents(ofTenant(random, "bad", 400, 1<<30))
		defer f.run(dispatch.Settings{Sender: to, MultiTenant: true, Schedule: dispatch.Schedule{Batch: 1, Rate: dispatch.Rate{PerSecond: 5}}})()
		advanceTime(20 * time.Second)

		f.appendEvents(ofTenant(random, "good", 50, 1<<30))
		advanceTime(12 * time.Second)
		to.mu.Lock()
		defer to.mu.Unlock()
		require.Equal(t, 50, to.passed)
	})
}

func TestRejectedImportSparesTheReceiversQuota(t *testing.T) {
	seed := testkit.Seed(t)
	synctest.Test(t, func(t *testing.T) {
		always := func(float64, []dispatch.Event) bool { return true }
		f, to := newLogFixture(t), newReceiver(seed, 1, refusesWhen(always, status(422, 0)))
		f.appendEvents(ofTenant(rand.New(rand.NewPCG(seed, 0)), "bad", 500, 1<<30))
		defer f.run(dispatch.Settings{Sender: to, MultiTenant: true, Schedule: dispatch.Schedule{Batch: 1}})()
		advanceTime(time.Minute)

		to.mu.Lock()
		defer to.mu.Unlock()
		require.Less(t, to.refused, 150)
	})
}

// TestRandomRestartsCostAFailingTenantNoAttempts also checks that an invalid event still dies after the outage.
func TestRandomRestartsCostAFailingTenantNoAttempts(t *testing.T) {
	seed := testkit.Seed(t)
	synctest.Test(t, func(t *testing.T) {
		random := rand.New(rand.NewPCG(seed, 0))
		var isRepaired atomic.Bool
		fails := func(_ float64, events []dispatch.Event) bool {
			return slices.ContainsFunc(events, func(e dispatch.Event) bool {
				isDown := strings.HasPrefix(e.AggregateID, "bad:") && !isRepaired.Load()
				return isDown || e.AggregateID == "bad:invalid"
			})
		}
		f, to := newLogFixture(t), newReceiver(seed, 1, refusesWhen(fails, status(500, 0)))
		settings := dispatch.Settings{Sender: to, MultiTenant: true, Schedule: dispatch.Schedule{Batch: 1 + random.IntN(4), MaxAttempts: 2}}

		f.appendEvents(append(ofTenant(random, "bad", 30+random.IntN(20), 1<<30), "bad:invalid"))
		for range 6 {
			stop := f.run(settings)
			f.appendEvents(ofTenant(random, "good", random.IntN(3), 4))
			advanceTime(time.Duration(20+random.IntN(100)) * time.Second)
			stop()
			require.Zero(t, f.count(`outlog_parked WHERE state = 'dead'`))
		}

		isRepaired.Store(true)
		defer f.run(settings)()
		advanceTime(time.Minute)
		require.Equal(t, 1, f.count(`outlog_parked`))
		require.Equal(t, 1, f.count(`outlog_parked WHERE state = 'dead' AND aggregate_id = 'bad:invalid'`))
	})
}
