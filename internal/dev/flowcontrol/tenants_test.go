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

// landlord is a receiver for several tenants. It treats each call with an event of the tenant bad in one way.
type landlord struct {
	t *testing.T

	mu       sync.Mutex
	trouble  dispatch.Result
	takes    time.Duration // for such a call
	flying   int           // of those
	calls    int           // those so far
	versions map[string]int64
	delays   map[string]time.Duration // the longest of each tenant
	accepted map[string]int
}

func newLandlord(t *testing.T, trouble dispatch.Result, takes time.Duration) *landlord {
	return &landlord{t: t, trouble: trouble, takes: takes, versions: map[string]int64{}, delays: map[string]time.Duration{}, accepted: map[string]int{}}
}

func (l *landlord) Send(_ context.Context, events []dispatch.Event) dispatch.Result {
	l.mu.Lock()
	defer l.mu.Unlock()
	r, takes := dispatch.Result{Verdict: dispatch.Delivered}, rtt
	if slices.ContainsFunc(events, func(e dispatch.Event) bool { return strings.HasPrefix(e.AggregateID, "bad:") }) {
		r, takes = l.trouble, l.takes
		l.calls++
		l.flying++
		defer func() { l.flying-- }()
		if l.flying == 8 && !r.IsOutage() {
			l.t.Error("one tenant has every request")
		}
	}
	l.mu.Unlock()
	time.Sleep(takes)
	l.mu.Lock()
	for i := 0; r.OK() && i < len(events); i++ {
		e := events[i]
		tenant, _, _ := strings.Cut(e.AggregateID, ":")
		if e.AggregateVersion <= l.versions[e.AggregateID] {
			l.t.Errorf("%s got version %d after %d", e.AggregateID, e.AggregateVersion, l.versions[e.AggregateID])
		}
		l.versions[e.AggregateID] = e.AggregateVersion
		l.accepted[tenant]++
		l.delays[tenant] = max(l.delays[tenant], time.Since(e.CreatedAt))
	}
	return r
}

func (l *landlord) heal() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.trouble, l.takes = dispatch.Result{Verdict: dispatch.Delivered}, rtt
}

func (l *landlord) settings(batch int) dispatch.Settings {
	return dispatch.Settings{Sender: l, MultiTenant: true, Schedule: dispatch.Schedule{Batch: batch, MaxAttempts: 3}}
}

func ofTenant(random *rand.Rand, tenant string, events, aggregates int) (ids []string) {
	for range events {
		ids = append(ids, fmt.Sprint(tenant, ":", random.IntN(aggregates)))
	}
	return ids
}

func (r *rig) count(from string) (n int) {
	require.NoError(r.t, r.db.Reader().QueryRow(`SELECT count(*) FROM `+from).Scan(&n))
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
		for i, mode := range testkit.Sample([]string{"single", "rate", "workers", "batch", "batch and rate"}) {
			t.Run(bad.name+", "+mode, func(t *testing.T) {
				t.Parallel()
				synctest.Test(t, func(t *testing.T) {
					random := rand.New(rand.NewPCG(seed, uint64(i)))
					r, to := meteredRig(t), newLandlord(t, bad.result, bad.takes)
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
					r.add(backlog)
					stop := r.run(s)
					pass(time.Second)
					want := map[string]int{"bad": len(backlog)}
					for round := range 12 {
						tenant, n := fmt.Sprint("good", random.IntN(3)), 1+random.IntN(5)
						r.add(slices.Concat(ofTenant(random, tenant, n, 4), ofTenant(random, "bad", 3, 5000)))
						want[tenant] += n
						want["bad"] += 3
						pass(time.Duration(5000+random.IntN(9000)) * time.Millisecond)
						if round == 6 && bad.takes == rtt {
							stop()
							stop = r.run(s)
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
						require.Less(t, to.calls, 400, "calls for the tenant in trouble")
					}
					to.mu.Unlock()
					to.heal()
					pass(5 * time.Minute)
					stop()
					require.Equal(t, want, to.accepted)
					require.Zero(t, r.count(`outlog_parked`))
				})
			})
		}
	}
}

// TestBacklogsShareTheTarget: no backlog waits for another. Events in the window and in rows take turns too, so the parts differ.
func TestBacklogsShareTheTarget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		random := rand.New(rand.NewPCG(testkit.Seed(t), 0))
		r, to := newRig(t), newLandlord(t, dispatch.Result{}, rtt)
		r.add(slices.Concat(ofTenant(random, "a", 1200, 5000), ofTenant(random, "b", 600, 5000), ofTenant(random, "c", 150, 5000)))
		s := to.settings(1)
		s.Rate.PerSecond = 10
		stop := r.run(s)
		pass(30 * time.Second)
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
		"down":  {func() answer { return when(during, dispatch.Result{Verdict: dispatch.Outage}) }, 80, 50},
		"500":   {func() answer { return when(during, status(500, 0)) }, 100, 200},
		"limit": {func() answer { return bucket(10, 10, rtt, 429, false) }, 70, 300},
		"held":  {func() answer { return perMinute(300, 429, true) }, 70, 50},
	} {
		for _, tenants := range []int{3, 1, 100} {
			t.Run(fmt.Sprint(name, ", ", tenants), func(t *testing.T) {
				t.Parallel()
				synctest.Test(t, func(t *testing.T) {
					const events = 600
					r, to := newRig(t), newReceiver(seed, events, c.receiver())
					var ids []string
					for i := range events {
						ids = append(ids, fmt.Sprint("t", i%tenants, ":", i))
					}
					r.add(ids)
					stop := r.run(dispatch.Settings{Sender: to, MultiTenant: true, Schedule: dispatch.Schedule{Batch: 1, MaxAttempts: 3}})
					pass(time.Duration(c.seconds) * time.Second)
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
		r, to := newRig(t), newReceiver(1, 600, accepts)
		var ids []string
		for i := range 600 {
			ids = append(ids, fmt.Sprint("t", i%300, ":", i))
		}
		r.add(ids)
		stop := r.run(dispatch.Settings{Sender: to, MultiTenant: true, Schedule: dispatch.Schedule{Batch: 50, Rate: dispatch.Rate{PerSecond: 1, CountsRequests: true}}})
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
			r, to := meteredRig(t), newLandlord(t, trouble, time.Duration(random.IntN(3000))*time.Millisecond+rtt)
			s := to.settings(1 + 9*random.IntN(2))
			old := 1 + random.IntN([]int{10, 1500}[random.IntN(2)])
			r.add(slices.Concat(ofTenant(random, "bad", old, 1+random.IntN(old)), []string{"badge:1"}))
			stop := r.run(s)
			pass(time.Duration(random.IntN(20_000)) * time.Millisecond)
			stopped := random.IntN(3) == 0
			if stopped {
				stop()
			}
			require.NoError(t, r.db.Update(t.Context(), func(tx *store.Tx) error { return parked.RecordSuccession(t.Context(), tx, "bad") }))
			if stopped {
				stop = r.run(s)
			}
			pass(time.Millisecond)
			to.heal()
			r.add(ofTenant(random, "bad", 20, 10))
			pass(time.Minute)
			require.Equal(t, map[string]int{"bad": 20, "badge": 1}, to.accepted)
			require.Equal(t, old, r.count(`outlog_parked WHERE `+parked.IsOfPredecessor))

			var id, aggregate string
			require.NoError(t, r.db.Reader().QueryRow(`SELECT event_id, aggregate_id FROM outbox WHERE position = 1`).Scan(&id, &aggregate))
			r.add([]string{aggregate}) // It overtakes the event that the operator retries.
			pass(time.Minute)
			to.mu.Lock()
			clear(to.versions)
			to.mu.Unlock()
			require.NoError(t, r.db.Update(t.Context(), func(tx *store.Tx) error {
				_, err := parked.Queue{Consumer: "c"}.Redrive(t.Context(), tx, parked.HistoryEntry{}, id)
				if err != nil {
					return err
				}
				_, err = consumer.Checks[0].Run(t.Context(), tx)
				return err
			}))
			pass(time.Minute)
			stop()
			require.Equal(t, 22, to.accepted["bad"])
		})
	}
}

// TestFewHeldTenantsHoldNoOther: each has a Retry-After of its own.
func TestFewHeldTenantsHoldNoOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		random := rand.New(rand.NewPCG(testkit.Seed(t), 0))
		r, to := newRig(t), newReceiver(1, 5, when(hasBad, status(429, 600)))
		r.add(slices.Concat(ofTenant(random, "bad1", 20, 5000), ofTenant(random, "bad2", 20, 5000), ofTenant(random, "bad3", 20, 5000)))
		stop := r.run(dispatch.Settings{Sender: to, MultiTenant: true, Schedule: dispatch.Schedule{Batch: 1}})
		pass(10 * time.Second)
		r.add(slices.Concat(ofTenant(random, "good", 5, 5000), ofTenant(random, "bad1", 20, 5000)))
		pass(time.Second)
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

					r, to := newRig(t), newReceiver(seed, 1, when(hasContact, status(code, 0)))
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

					r.add(contacts(100))
					defer r.run(s)()
					pass(3 * time.Minute)
					before, _ := requests()
					pass(2*time.Minute + time.Duration(random.IntN(30_000))*time.Millisecond)
					after, _ := requests()
					require.InDelta(t, 5, after-before, 2, "probes")
					require.LessOrEqual(t, r.count(`outlog_parked WHERE attempts > 0`), 20)

					newer := map[int]int{422: 15, 500: 1}[code]
					r.add(slices.Concat(contacts(5+random.IntN(10)), []string{"acme:order"}, contacts(newer)))
					pass(5 * time.Second)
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
		r, to := newRig(t), newReceiver(seed, 1, when(isBad, status(422, 0)))
		r.add(ofTenant(random, "bad", 400, 1<<30))
		defer r.run(dispatch.Settings{Sender: to, MultiTenant: true, Schedule: dispatch.Schedule{Batch: 1, Rate: dispatch.Rate{PerSecond: 5}}})()
		pass(20 * time.Second)

		r.add(ofTenant(random, "good", 50, 1<<30))
		pass(12 * time.Second)
		to.mu.Lock()
		defer to.mu.Unlock()
		require.Equal(t, 50, to.passed)
	})
}

func TestRejectedImportSparesTheReceiversQuota(t *testing.T) {
	seed := testkit.Seed(t)
	synctest.Test(t, func(t *testing.T) {
		always := func(float64, []dispatch.Event) bool { return true }
		r, to := newRig(t), newReceiver(seed, 1, when(always, status(422, 0)))
		r.add(ofTenant(rand.New(rand.NewPCG(seed, 0)), "bad", 500, 1<<30))
		defer r.run(dispatch.Settings{Sender: to, MultiTenant: true, Schedule: dispatch.Schedule{Batch: 1}})()
		pass(time.Minute)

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
		r, to := newRig(t), newReceiver(seed, 1, when(fails, status(500, 0)))
		settings := dispatch.Settings{Sender: to, MultiTenant: true, Schedule: dispatch.Schedule{Batch: 1 + random.IntN(4), MaxAttempts: 2}}

		r.add(append(ofTenant(random, "bad", 30+random.IntN(20), 1<<30), "bad:invalid"))
		for range 6 {
			stop := r.run(settings)
			r.add(ofTenant(random, "good", random.IntN(3), 4))
			pass(time.Duration(20+random.IntN(100)) * time.Second)
			stop()
			require.Zero(t, r.count(`outlog_parked WHERE state = 'dead'`))
		}

		isRepaired.Store(true)
		defer r.run(settings)()
		pass(time.Minute)
		require.Equal(t, 1, r.count(`outlog_parked`))
		require.Equal(t, 1, r.count(`outlog_parked WHERE state = 'dead' AND aggregate_id = 'bad:invalid'`))
	})
}
