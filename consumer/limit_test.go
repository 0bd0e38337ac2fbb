package consumer_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/internal/engine/dispatch"
	"outlog/store"
)

// The ways in which a receiver refuses a call for its limit.
var limitRefusals = []dispatch.Result{
	{Verdict: dispatch.Refused, Code: 429},
	{Verdict: dispatch.Throttled, Code: 429, After: 15 * time.Second},
	{Verdict: dispatch.Refused, Code: 503},
}

// limitedReceiver keeps a ledger of the batches that it accepts.
type limitedReceiver struct {
	sender
	events, batches int
}

func newLimitedReceiver(refusal dispatch.Result, refuses func([]dispatch.Event) bool) *limitedReceiver {
	l := &limitedReceiver{}
	l.answer = func(events []dispatch.Event) (time.Duration, dispatch.Result) {
		if refuses(events) {
			return time.Millisecond, refusal
		}
		l.events, l.batches = l.events+len(events), l.batches+1
		return time.Millisecond, delivered
	}
	return l
}

// oneCallIn returns a limit that refuses a call unless the last accepted one is that long ago.
func oneCallIn(every time.Duration) func([]dispatch.Event) bool {
	var last time.Time
	return func([]dispatch.Event) bool {
		if time.Since(last) < every {
			return true
		}
		last = time.Now()
		return false
	}
}

// await waits until so many events are accepted, and returns in how many batches.
func (l *limitedReceiver) await(t *testing.T, events int, within time.Duration) int {
	t.Helper()
	for began := time.Now(); ; {
		time.Sleep(time.Second)
		l.mu.Lock()
		accepted, batches := l.events, l.batches
		l.mu.Unlock()
		if accepted >= events || time.Since(began) >= within {
			t.Logf("%d events in %d batches and %v", accepted, batches, time.Since(began))
			require.Equal(t, events, accepted)
			return batches
		}
	}
}

// eachRefusal runs a seeded history for each of limitRefusals.
func eachRefusal(t *testing.T, name any, history func(*testing.T, *rand.Rand, dispatch.Result)) {
	random := rand.New(rand.NewPCG(testkit.Seed(t), 0))
	for _, refusal := range limitRefusals {
		t.Run(fmt.Sprint(name, "/", refusal.Code, refusal.Verdict), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { history(t, random, refusal) })
		})
	}
}

// TestRandomLimitKeepsBatchesFull: a limit on calls is used for many events each.
func TestRandomLimitKeepsBatchesFull(t *testing.T) {
	for _, every := range testkit.Sample([]time.Duration{time.Second, 5 * time.Second, 30 * time.Second}) {
		eachRefusal(t, every, func(t *testing.T, random *rand.Rand, refusal dispatch.Result) {
			const batch = 20
			r, events := newRig(t, store.Options{}), 300+random.IntN(200)
			if refusal.After > 0 {
				refusal.After = max(refusal.After, every)
			}
			l := newLimitedReceiver(refusal, oneCallIn(every))
			aggregates := make([]string, events)
			for i := range aggregates {
				aggregates[i] = fmt.Sprint(random.IntN(events))
			}
			r.append(aggregates...)
			r.run(nil, sending(&l.sender, batch))
			most := 3 * events / batch
			require.LessOrEqual(t, l.await(t, events, time.Minute+2*every*time.Duration(most)), most)
		})
	}
}

// TestRandomRefusedEventLeavesItsBatch, and delays no later event meanwhile.
func TestRandomRefusedEventLeavesItsBatch(t *testing.T) {
	for _, bad := range []int{1, 3} {
		eachRefusal(t, bad, func(t *testing.T, random *rand.Rand, refusal dispatch.Result) {
			r, aggregates := newRig(t, store.Options{}), append(named("bad", bad), named("good", 40)...)
			random.Shuffle(len(aggregates), func(i, j int) { aggregates[i], aggregates[j] = aggregates[j], aggregates[i] })
			later := 0
			l := newLimitedReceiver(refusal, hasBad)
			r.append(aggregates...)
			r.run(nil, sending(&l.sender, 50))
			for ; later < 20; later++ {
				time.Sleep(time.Second)
				require.Equal(t, later, r.count(fmt.Sprint(`outlog_inbox WHERE position > `, len(aggregates))))
				r.append(fmt.Sprint("later", later))
			}
			l.await(t, 40+later, 12*time.Minute) // six halvings, of 100 s at most
		})
	}
}

// TestRandomRefusedEventsHoldNoOther: however many of a batch are refused for good, the rest get through.
func TestRandomRefusedEventsHoldNoOther(t *testing.T) {
	eachRefusal(t, "many", func(t *testing.T, random *rand.Rand, refusal dispatch.Result) {
		const good = 20
		r, aggregates := newRig(t, store.Options{}), append(named("bad", 4+random.IntN(12)), named("good", good)...)
		random.Shuffle(len(aggregates), func(i, j int) { aggregates[i], aggregates[j] = aggregates[j], aggregates[i] })
		l := newLimitedReceiver(refusal, hasBad)
		r.append(aggregates...)
		r.run(nil, sending(&l.sender, 50))
		l.await(t, good, (6+good)*100*time.Second) // at worst, a halving for each event
	})
}

// TestProbesAtALimitTakeTurns: each refused event is tried alone in time, in case it is a good one.
func TestProbesAtALimitTakeTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, alone := newRig(t, store.Options{}), map[string]bool{}
		l := newLimitedReceiver(dispatch.Result{Verdict: dispatch.Refused, Code: 503}, func(events []dispatch.Event) bool {
			if len(events) == 1 {
				alone[events[0].AggregateID] = true
			}
			return true
		})
		r.append(named("a", 30)...)
		r.run(nil, sending(&l.sender, 50))
		time.Sleep(10 * time.Minute)
		l.mu.Lock()
		defer l.mu.Unlock()
		require.Len(t, alone, 30)
	})
}

func hasBad(events []dispatch.Event) bool {
	return slices.ContainsFunc(events, func(e dispatch.Event) bool { return e.AggregateID[0] == 'b' })
}

// TestRandomBatchAboveALimitShrinks: some limits count events, and never allow a whole batch.
func TestRandomBatchAboveALimitShrinks(t *testing.T) {
	for _, aggregates := range []int{1, 400} {
		eachRefusal(t, aggregates, func(t *testing.T, random *rand.Rand, refusal dispatch.Result) {
			r, most := newRig(t, store.Options{}), 10+random.IntN(20)
			l := newLimitedReceiver(refusal, func(events []dispatch.Event) bool { return len(events) > most })
			r.append(slices.Repeat(named("a", aggregates), 400/aggregates)...)
			r.run(nil, sending(&l.sender, 40))
			l.await(t, 400, 20*time.Minute)
		})
	}
}

// TestRandomOutageLeavesBatchesLarge: while every call fails, the size is not the cause.
func TestRandomOutageLeavesBatchesLarge(t *testing.T) {
	random := rand.New(rand.NewPCG(testkit.Seed(t), 0))
	for _, refusal := range append([]dispatch.Result{{Verdict: dispatch.Refused, Code: 502}, {Code: 500}, {Verdict: dispatch.Outage}}, limitRefusals...) {
		t.Run(fmt.Sprint(refusal.Code, refusal.Verdict), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				const events, batch = 1500, 50
				r, ends := newRig(t, store.Options{}), time.Now().Add(time.Duration(240+random.IntN(60))*time.Second)
				l := newLimitedReceiver(refusal, func([]dispatch.Event) bool { return time.Now().Before(ends) })
				r.append(slices.Repeat(named("a", events/3), 3)...)
				r.run(nil, sending(&l.sender, batch))
				require.LessOrEqual(t, l.await(t, events, 8*time.Minute), 5*events/batch)
			})
		})
	}
}

// TestRandomLimitOfFewAggregates: they are too few to slow the target down, and still get full batches.
// A single event uses up attempts here, so it has a target's default number.
func TestRandomLimitOfFewAggregates(t *testing.T) {
	for _, aggregates := range testkit.Sample([]int{1, 4}) {
		eachRefusal(t, aggregates, func(t *testing.T, random *rand.Rand, refusal dispatch.Result) {
			const events, batch = 600, 20
			r := newRig(t, store.Options{})
			l := newLimitedReceiver(refusal, oneCallIn(time.Duration(1+random.IntN(3))*time.Second))
			r.append(slices.Repeat(named("a", aggregates), events/aggregates)...)
			r.run(nil, sendingUpTo(25, &l.sender, batch))
			require.LessOrEqual(t, l.await(t, events, time.Hour), 3*events/batch)
		})
	}
}

// TestRefusalsAtALimitUseNoAttempts: whichever event meets the limit is not to blame for it.
func TestRefusalsAtALimitUseNoAttempts(t *testing.T) {
	for _, code := range testkit.Sample([]int{429, 502, 503}) {
		synctest.Test(t, func(t *testing.T) {
			r := newRig(t, store.Options{})
			l := newLimitedReceiver(dispatch.Result{Verdict: dispatch.Refused, Code: code}, oneCallIn(30*time.Second))
			r.append(named("a", 60)...)
			r.run(nil, sending(&l.sender, 1))
			l.await(t, 60, time.Hour)
		})
	}
}
