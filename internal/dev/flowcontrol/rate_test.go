package flowcontrol

import (
	"fmt"
	"math/rand/v2"
	"regexp"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/deliver"
	"outlog/internal/dev/testkit"
	"outlog/internal/engine/dispatch"
	"outlog/internal/health"
)

func accepts(float64, int, []dispatch.Event) (time.Duration, dispatch.Result) { return rtt, ok }

func distinct(n int) (ids []string) {
	for i := range n {
		ids = append(ids, fmt.Sprint("a", i))
	}
	return ids
}

// TestRandomRatesAreKeptAndUsed: no period has more tokens' worth of calls than the bucket gives, the
// backlog takes no longer than that needs, and batches are full.
func TestRandomRatesAreKeptAndUsed(t *testing.T) {
	seed := testkit.Seed(t)
	random := rand.New(rand.NewPCG(seed, 4))
	for range testkit.Sized(6, 24) {
		s := dispatch.Settings{Schedule: dispatch.Schedule{Batch: []int{1, 10}[random.IntN(2)],
			Rate: dispatch.Rate{PerSecond: []float64{0.1, 2, 20}[random.IntN(3)], CountsRequests: random.IntN(2) == 0, Burst: []int{0, 1, 5, 20}[random.IntN(4)]}}}
		synctest.Test(t, func(t *testing.T) {
			const calls = 40
			f, to := newLogFixture(t), newReceiver(seed, calls*s.Batch, accepts)
			f.appendEvents(distinct(to.want))
			s.Sender = to
			stop := f.run(s)
			<-to.done
			stop()
			require.Equal(t, calls, to.passed, "%+v", s)
			cost := float64(s.Batch)
			if s.Rate.CountsRequests {
				cost = 1
			}
			burst := float64(max(s.Rate.Burst, 1))
			for i := range calls {
				for j := i + 1; j < calls; j++ {
					period := to.times[j*s.Batch] - to.times[i*s.Batch] + 0.021 // timers may make up for 20 ms
					require.LessOrEqual(t, float64(j-i)*cost+1, burst+period*s.Rate.PerSecond, "calls %d to %d of %+v", i, j, s)
				}
			}
			needed := ((calls-1)*cost + 1 - burst) / s.Rate.PerSecond
			require.InDelta(t, needed, to.times[to.want-1], 0.2, "%+v", s)
		})
	}
}

func TestCallThatReachesNobodyIsFree(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		down := func(t float64, _ []dispatch.Event) bool { return t < 5 }
		f, to := newLogFixture(t), newReceiver(1, 2, refusesWhen(down, dispatch.Result{Verdict: dispatch.Outage}))
		f.appendEvents(distinct(2))
		stop := f.run(dispatch.Settings{Sender: to, Schedule: dispatch.Schedule{Batch: 1, Rate: dispatch.Rate{PerSecond: 1.0 / 3600}}})
		<-to.done
		stop()
		require.Less(t, to.times[0], 7.0)
		require.InDelta(t, 3600, to.times[1]-to.times[0], 1)
	})
}

func TestRestartKeepsASlowRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, to := newLogFixture(t), newReceiver(1, 0, accepts)
		f.appendEvents(distinct(10))
		for range 9 {
			stop := f.run(dispatch.Settings{Sender: to, Schedule: dispatch.Schedule{Batch: 1, Rate: dispatch.Rate{PerSecond: 1.0 / 3600}}})
			time.Sleep(10 * time.Minute)
			stop()
		}
		require.Len(t, to.times, 2)
		require.InDelta(t, 3600, to.times[1], 1)
	})
}

// TestRandomRestartsKeepTheBurst: a restart neither takes nor adds tokens.
func TestRandomRestartsKeepTheBurst(t *testing.T) {
	random := rand.New(rand.NewPCG(testkit.Seed(t), 0))
	synctest.Test(t, func(t *testing.T) {
		const burst = 30
		f, to := newLogFixture(t), newReceiver(1, 0, accepts)
		added, began := 0, time.Now()
		for range 12 {
			stop := f.run(dispatch.Settings{Sender: to, Schedule: dispatch.Schedule{Batch: 1, Rate: dispatch.Rate{PerSecond: 1.0 / 3600, Burst: burst}}})
			n := 1 + random.IntN(8)
			f.appendEvents(distinct(n))
			added += n
			time.Sleep(20*time.Minute - time.Second)
			stop()
			require.Len(t, to.times, min(added, burst+int(time.Since(began).Hours())))
		}
	})
}

// TestEventsThatACallLeavesAreFree: a rate of events pays only for those that the sender has taken.
func TestEventsThatACallLeavesAreFree(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, to := newLogFixture(t), &switchableReceiver{answer: always(dispatch.Result{Verdict: dispatch.Delivered, EventCount: 1})}
		f.appendEvents(distinct(40))
		s := to.settings()
		s.Batch, s.Rate = 20, dispatch.Rate{PerSecond: 2}
		defer f.run(s)()
		time.Sleep(21 * time.Second)
		var done int
		require.NoError(t, f.db.Reader().QueryRow(`SELECT count(*) FROM outlog_inbox`).Scan(&done))
		require.Equal(t, 40, done)
	})
}

// TestAdvisedRateAvoidsRefusals: status names the receiver's real pace, and a rate that is safe and not much slower.
func TestAdvisedRateAvoidsRefusals(t *testing.T) {
	seed := testkit.Seed(t)
	for name, c := range testkit.SampleOf(map[string]struct {
		limit    float64
		receiver func() answer
	}{
		"bucket":      {10, func() answer { return tokenBucket(10, 50, rtt, 429, false) }},
		"Retry-After": {1, func() answer { return tokenBucket(1, 5, rtt, 429, true) }},
		"per minute":  {100.0 / 60, func() answer { return perMinute(100, 429, false) }},
		"nginx":       {2, func() answer { return leakyBucket(rand.New(rand.NewPCG(seed, 0)), 2, 503) }},
	}) {
		synctest.Test(t, func(t *testing.T) {
			f, to := newLogFixture(t), newReceiver(seed, 0, c.receiver())
			f.appendEvents(distinct(500))
			stop := f.run(dispatch.Settings{Sender: to, Schedule: dispatch.Schedule{Batch: 1}})
			time.Sleep(time.Duration(400 / c.limit * float64(time.Second)))
			status, err := health.ReadCursors(t.Context(), f.db.Reader(), true)
			require.NoError(t, err)
			stop()
			target := status.Consumers[0]
			require.LessOrEqual(t, target.ThrottledRate, 1.05*c.limit, name)

			notes := health.RateAdvice(target, 0, time.Now())
			require.Len(t, notes, 1, name)
			rate, ofCalls, err := deliver.ParseRate(regexp.MustCompile("`rate: (.*?)`").FindStringSubmatch(notes[0].Advice)[1])
			require.NoError(t, err)
			require.True(t, ofCalls)
			require.InDelta(t, 0.75*c.limit, rate, 0.2*c.limit, name)
			require.Empty(t, health.RateAdvice(target, rate, time.Now()), "once it is followed")
			require.Empty(t, health.RateAdvice(target, 0, time.Now().Add(25*time.Hour)))
		})
	}
}
