package flowcontrol

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/internal/engine/dispatch"
)

// scenario is a receiver with a backlog for it.
type scenario struct {
	name            string
	requests        int     // that the backlog needs
	ideal           float64 // seconds that the receiver needs for them
	single, batched bounds
	receiver        answer

	id         func(i, n int) string // of the event's aggregate; two events share one if nil
	attempts   int                   // 25 if 0
	batch      int                   // of the run with batches; 10 if 0
	rate       float64               // of requests
	quiet      time.Duration         // the good events come so long after the hopeless ones
	stragglers float64               // the share of the good events that may take longer
}

// bounds are the most that a run may need.
type bounds struct {
	time     float64 // as a multiple of the ideal
	refusals float64 // for each accepted request
}

// rateLimitScenarios have three attempts, so that a limit which used them up would kill events.
func rateLimitScenarios(random *rand.Rand) []scenario {
	const far = 100 * time.Millisecond
	one := func(int, int) string { return "a" }
	all := []scenario{
		{name: "2 a minute", requests: 41, ideal: 1200, single: bounds{1.5, 6}, batched: bounds{1.9, 9}, receiver: tokenBucket(1.0/30, 1, rtt, 429, false)},
		{name: "60, then 12 a minute", requests: 100, ideal: 200, single: bounds{1.2, 1.3}, batched: bounds{1.4, 2}, receiver: tokenBucket(0.2, 60, rtt, 429, false)},
		{name: "1 a second", requests: 185, ideal: 180, single: bounds{1.1, 1.2}, batched: bounds{1.2, 2}, receiver: tokenBucket(1, 5, rtt, 429, false)},
		{name: "1 a second, Retry-After", requests: 185, ideal: 180, single: bounds{1.1, 1}, batched: bounds{1.2, 1.2}, receiver: tokenBucket(1, 5, rtt, 429, true)},
		{name: "10 a second", requests: 610, ideal: 60, single: bounds{1.1, 0.4}, batched: bounds{1.1, 0.5}, receiver: tokenBucket(10, 10, rtt, 429, false)},
		{name: "10 a second, Retry-After", requests: 610, ideal: 60, single: bounds{1.1, 0.6}, batched: bounds{1.15, 0.6}, receiver: tokenBucket(10, 10, rtt, 429, true)},
		{name: "10 a second, outcome limit", requests: 610, ideal: 60, single: bounds{1.1, 0.2}, batched: bounds{1.1, 0.2}, receiver: saysLimit(tokenBucket(10, 10, rtt, 400, false))},
		{name: "100 a second", requests: 2100, ideal: 20, single: bounds{1.1, 0.15}, batched: bounds{1.1, 0.15}, receiver: tokenBucket(100, 100, rtt, 429, false)},
		{name: "25 a second, distant", requests: 525, ideal: 20, single: bounds{1.1, 0.3}, batched: bounds{1.2, 0.4}, receiver: tokenBucket(25, 25, far, 429, false)},
		{name: "25 a second, distant, 503", requests: 525, ideal: 20, single: bounds{1.6, 1.4}, batched: bounds{1.8, 1.4}, receiver: tokenBucket(25, 25, far, 503, false)},
		{name: "10 a second, one aggregate", requests: 310, ideal: 30, single: bounds{1.2, 0.1}, batched: bounds{1.2, 0.1}, receiver: tokenBucket(10, 10, rtt, 429, true), id: one},
		{name: "100 a minute", requests: 500, ideal: 240.5, single: bounds{1.1, 0.4}, batched: bounds{1.4, 0.6}, receiver: perMinute(100, 429, false)},
		{name: "4 in flight", requests: 1200, ideal: 60, single: bounds{1.3, 0.9}, batched: bounds{1.4, 0.9}, receiver: inFlight(4)},
		{name: "restarting penalty", requests: 500, ideal: 82.5, single: bounds{1.15, 0.15}, batched: bounds{1.4, 0.25}, receiver: penalty()},
		{name: "nginx, 429", requests: 300, ideal: 30, single: bounds{2, 1.1}, batched: bounds{2, 1}, receiver: leakyBucket(random, 10, 429)},
		{name: "nginx, 503", requests: 300, ideal: 30, single: bounds{2, 1.4}, batched: bounds{2.6, 1.4}, receiver: leakyBucket(random, 10, 503)},
		{name: "nginx, 503, outcome limit", requests: 300, ideal: 30, single: bounds{1.3, 0.2}, batched: bounds{1.3, 0.2}, receiver: saysLimit(leakyBucket(random, 10, 503))},
		{name: "nginx, 503, rate", requests: 300, ideal: 30, single: bounds{1.1, 0.01}, batched: bounds{1.1, 0.01}, receiver: leakyBucket(random, 10, 503), rate: 9.5},
		{name: "nginx, 2 a second", requests: 120, ideal: 60, single: bounds{1.4, 1.9}, batched: bounds{1.9, 1.9}, receiver: leakyBucket(random, 2, 503)},
		{name: "nginx, 50 a second", requests: 1000, ideal: 20, single: bounds{3, 1.2}, batched: bounds{4, 1.3}, receiver: leakyBucket(random, 50, 503)},
		{name: "10 a second, lifted", requests: 1000, ideal: 14.5, single: bounds{1.25, 0.2}, batched: bounds{1.25, 0.1}, receiver: recoversAt(10, tokenBucket(10, 10, rtt, 429, false))},
		{name: "1 a second, lifted", requests: 1000, ideal: 64.7, single: bounds{1.35, 0.15}, batched: bounds{1.35, 0.1}, receiver: recoversAt(60, tokenBucket(1, 5, rtt, 429, false))},
		{name: "lock-out", requests: 100, ideal: 20, single: bounds{17, 1.9}, batched: bounds{17, 2.4}, receiver: lockOut()},
		{name: "lock-out, rate", requests: 100, ideal: 20, single: bounds{1.05, 0}, batched: bounds{1.05, 0}, receiver: lockOut(), rate: 4.8},
	}
	for i := range all {
		all[i].attempts = 3
	}
	return all
}

// faultScenarios are receivers that are down, fail at random, or refuse some events for ever.
func faultScenarios(random *rand.Rand) []scenario {
	between := func(from, to float64) func(float64, []dispatch.Event) bool {
		return func(t float64, _ []dispatch.Event) bool { return t >= from && t < to }
	}
	percentOf := func(n int) func(float64, []dispatch.Event) bool {
		return func(float64, []dispatch.Event) bool { return random.IntN(100) < n }
	}
	badIf := func(bad func(i int) bool) func(i, n int) string {
		return func(i, n int) string {
			if bad(i) {
				return fmt.Sprint("bad", i)
			}
			return fmt.Sprint("a", i%(n/2))
		}
	}
	one := badIf(func(i int) bool { return i == 5 })
	five := badIf(func(i int) bool { return i < 5 })
	percent := badIf(func(i int) bool { return i%100 == 5 })
	three := badIf(func(int) bool { return random.IntN(33) == 0 })
	many := badIf(func(i int) bool { return i < 40 || random.IntN(5) == 0 })
	refuses, postpones := refusesWhen(hasBad, status(429, 0)), refusesWhen(hasBad, status(429, 60))
	later := refusesWhen(hasBad, dispatch.Result{Verdict: dispatch.Later, Code: 429, After: time.Minute})
	return []scenario{
		{name: "down", requests: 1000, ideal: 125, single: bounds{1.1, 0.1}, batched: bounds{1.1, 0.1}, receiver: refusesWhen(between(1, 121), dispatch.Result{Verdict: dispatch.Outage})},
		{name: "two minutes of 503", requests: 1000, ideal: 125, single: bounds{1.1, 0.1}, batched: bounds{1.1, 0.15}, receiver: refusesWhen(between(1, 121), status(503, 0))},
		{name: "two minutes of 500", requests: 1000, ideal: 125, single: bounds{1.1, 0.2}, batched: bounds{1.1, 0.3}, receiver: refusesWhen(between(1, 121), status(500, 0))},
		{name: "a blip, then 4% 503", requests: 2000, ideal: 11.4, single: bounds{1.7, 0.08}, batched: bounds{1.2, 0.1}, receiver: firstRefusal(refusesWhen(between(1, 2), status(503, 0)), refusesWhen(percentOf(4), status(503, 0)))},
		{name: "15% 503", requests: 1000, ideal: 5.9, single: bounds{1.6, 0.25}, batched: bounds{1.6, 0.25}, receiver: refusesWhen(percentOf(15), status(503, 0))},
		{name: "25% 502", requests: 1000, ideal: 6.7, single: bounds{6, 0.45}, batched: bounds{6, 0.45}, receiver: refusesWhen(percentOf(25), status(502, 0))},
		{name: "8% 429", requests: 1000, ideal: 5.4, single: bounds{2.6, 0.13}, batched: bounds{1.3, 0.13}, receiver: refusesWhen(percentOf(8), status(429, 0))},
		{name: "a blip, then 15% 503", requests: 1000, ideal: 6.9, single: bounds{3.5, 0.27}, batched: bounds{2.5, 0.3}, receiver: firstRefusal(refusesWhen(between(1, 2), status(503, 0)), refusesWhen(percentOf(15), status(503, 0)))},
		{name: "a blip, then 8% 429", requests: 1000, ideal: 6.4, single: bounds{7, 0.16}, batched: bounds{2.5, 0.2}, receiver: firstRefusal(refusesWhen(between(1, 2), status(429, 0)), refusesWhen(percentOf(8), status(429, 0)))},
		{name: "5% 500", requests: 1000, ideal: 5.3, single: bounds{1, 0.1}, batched: bounds{1.1, 0.1}, receiver: refusesWhen(percentOf(5), status(500, 0)), batch: 20, stragglers: 0.15},
		{name: "closed connections", requests: 1000, ideal: 5, single: bounds{1.3, 0.05}, batched: bounds{2.5, 0.05}, receiver: hangsUp(), id: one, attempts: 3},
		{name: "one hopeless, Retry-After", requests: 1000, ideal: 5, single: bounds{1.1, 0.02}, batched: bounds{1.1, 0.02}, receiver: postpones, id: one},
		{name: "3% hopeless", requests: 1000, ideal: 5, single: bounds{1.3, 0.3}, batched: bounds{6, 2.4}, receiver: refuses, id: three},
		{name: "five hopeless, quiet, Retry-After", requests: 1000, ideal: 5, single: bounds{1.3, 0.05}, batched: bounds{1.3, 0.05}, receiver: postpones, id: five, quiet: 310 * time.Second},
		{name: "40, then 20% hopeless", requests: 500, ideal: 2.5, single: bounds{2.8, 2.1}, batched: bounds{24, 5.8}, receiver: refuses, id: many},
		{name: "40, then 20% hopeless, outcome later", requests: 500, ideal: 2.5, single: bounds{1.1, 0.5}, batched: bounds{12, 2.4}, receiver: later, id: many},
		{name: "10 a second, 1% hopeless", requests: 310, ideal: 30, single: bounds{1.3, 1.1}, batched: bounds{4, 1.8}, receiver: firstRefusal(tokenBucket(10, 10, rtt, 429, false), refuses), id: percent, stragglers: 0.1},
	}
}

// TestReceivers: each backlog drains in time and with few refusals, and no good event dies.
func TestReceivers(t *testing.T) {
	testkit.OnlyWhole(t)
	seed := testkit.Seed(t)
	table := func() []scenario {
		random := rand.New(rand.NewPCG(seed, 2))
		return append(rateLimitScenarios(random), faultScenarios(random)...)
	}
	for i, sc := range table() {
		for batch, most := range map[int]bounds{1: sc.single, cmp.Or(sc.batch, 10): sc.batched} {
			t.Run(fmt.Sprint(sc.name, ", batch ", batch), func(t *testing.T) {
				t.Parallel()
				synctest.Test(t, func(t *testing.T) { table()[i].play(t, seed, batch, most) })
			})
		}
	}
}

// TestBatchAboveTheQuotaShrinks: a limit that counts events delays a large batch, but does not stop it.
func TestBatchAboveTheQuotaShrinks(t *testing.T) {
	testkit.OnlyWhole(t)
	seed := testkit.Seed(t)
	for _, stated := range []bool{false, true} {
		for _, aggregates := range []int{10, 300} {
			id := func(i, _ int) string { return fmt.Sprint("a", i%aggregates) }
			sc := scenario{name: "30 events a second", requests: 3, ideal: 10, receiver: ofEvents(30, 30), id: id, attempts: 3}
			if stated {
				sc.receiver = saysLimit(sc.receiver)
			}
			synctest.Test(t, func(t *testing.T) { sc.play(t, seed, 100, bounds{20, 15}) })
		}
	}
}

// backlog returns the aggregates of the events that come before and after the quiet time, and how many are good.
func (sc scenario) backlog(n int) (first, second []string, good int) {
	for i := range n {
		id := fmt.Sprint("a", i%(n/2))
		if sc.id != nil {
			id = sc.id(i, n)
		}
		isGood := id[0] != 'b'
		if isGood {
			good++
		}
		if isGood && sc.quiet > 0 {
			second = append(second, id)
		} else {
			first = append(first, id)
		}
	}
	return first, second, good
}

func (sc scenario) play(t *testing.T, seed uint64, batch int, most bounds) {
	first, second, good := sc.backlog(sc.requests * batch)
	good -= int(sc.stragglers * float64(good))
	f, to := newLogFixture(t), newReceiver(seed, good, sc.receiver)
	f.appendEvents(first)
	stop := f.run(dispatch.Settings{Sender: to,
		Schedule: dispatch.Schedule{Batch: batch, MaxAttempts: sc.attempts, Rate: dispatch.Rate{PerSecond: sc.rate, CountsRequests: true}}})
	time.Sleep(sc.quiet)
	f.appendEvents(second)
	select {
	case <-to.done:
	case <-time.After(time.Duration(most.time * sc.ideal * float64(time.Second))):
	}
	stop()

	var dead int
	require.NoError(t, f.db.Reader().QueryRow(`SELECT count(*) FROM outlog_parked WHERE state = 'dead' AND aggregate_id NOT LIKE 'b%'`).Scan(&dead))
	require.Zero(t, dead, "good events that died")
	require.GreaterOrEqual(t, len(to.times), good, "good events that were accepted in time")
	refusals := float64(to.refused) / float64(to.passed)
	t.Logf("%s, batch %d: time %.2f, refusals %.2f", sc.name, batch, (to.times[good-1]-sc.quiet.Seconds())/sc.ideal, refusals)
	require.LessOrEqual(t, refusals, most.refusals)
}
