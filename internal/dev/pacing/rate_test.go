package pacing

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/internal/engine/dispatch"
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
	for range 24 {
		s := dispatch.Settings{Schedule: dispatch.Schedule{Batch: []int{1, 10}[random.IntN(2)],
			Rate: dispatch.Rate{PerSecond: []float64{0.1, 2, 20}[random.IntN(3)], OfCalls: random.IntN(2) == 0, Burst: []int{0, 1, 5, 20}[random.IntN(4)]}}}
		synctest.Test(t, func(t *testing.T) {
			const calls = 40
			r, to := newRig(t), newReceiver(seed, calls*s.Batch, accepts)
			r.add(distinct(to.want))
			s.Sender = to
			stop := r.run(s)
			<-to.done
			stop()
			require.Equal(t, calls, to.passed, "%+v", s)
			cost := float64(s.Batch)
			if s.Rate.OfCalls {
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
		r, to := newRig(t), newReceiver(1, 2, when(down, dispatch.Result{Verdict: dispatch.Outage}))
		r.add(distinct(2))
		stop := r.run(dispatch.Settings{Sender: to, Schedule: dispatch.Schedule{Batch: 1, Rate: dispatch.Rate{PerSecond: 1.0 / 3600}}})
		<-to.done
		stop()
		require.Less(t, to.times[0], 7.0)
		require.InDelta(t, 3600, to.times[1]-to.times[0], 1)
	})
}

func TestRestartKeepsASlowRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, to := newRig(t), newReceiver(1, 0, accepts)
		r.add(distinct(10))
		for range 9 {
			stop := r.run(dispatch.Settings{Sender: to, Schedule: dispatch.Schedule{Batch: 1, Rate: dispatch.Rate{PerSecond: 1.0 / 3600}}})
			time.Sleep(10 * time.Minute)
			stop()
		}
		require.Len(t, to.times, 2)
		require.InDelta(t, 3600, to.times[1], 1)
	})
}
