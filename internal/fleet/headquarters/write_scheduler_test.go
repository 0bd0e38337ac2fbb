package headquarters

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"outlog/internal/base/retry"
	"outlog/internal/dev/testkit"
	"outlog/internal/fleet"
	"outlog/store"
)

// TestWriteScheduler queues more backlogs than can be stored in time, and then a single event.
func TestWriteScheduler(t *testing.T) {
	_, h := directRequester(t)
	synctest.Test(t, func(t *testing.T) {
		const round = 100 * time.Millisecond
		turns, began := newWriteScheduler(h.db), time.Now()
		go turns.run(t.Context())
		var sites sync.WaitGroup
		var written, refused atomic.Int64
		for range 50 {
			sites.Go(func() {
				if !turns.submit(t.Context(), eventQuotaPerQueue, func() { written.Add(1); time.Sleep(round) }) {
					refused.Add(1)
				}
			})
		}
		synctest.Wait()
		require.True(t, turns.submit(t.Context(), 1, func() {}))
		require.Less(t, time.Since(began), 2*round, "a live event does not wait for backlogs")
		sites.Wait()
		require.LessOrEqual(t, time.Since(began), maxQueueWait+round, "each site has its answer in time")
		require.EqualValues(t, maxQueueWait/round, written.Load(), "without other callers the sites have the writer")
		require.EqualValues(t, 50, written.Load()+refused.Load())
	})
}

// TestRandomSharesOfTheWriter compares the sites' share of the writer with the manual's rule.
// Time is virtual, so the result depends on neither the processor nor the disk.
func TestRandomSharesOfTheWriter(t *testing.T) {
	const usable = 0.8 // a saturated writer leaves gaps for other processes, and turns look only every 2 ms
	random := rand.New(rand.NewPCG(testkit.Seed(t), 0))
	between := func(least, most time.Duration) time.Duration {
		return least + time.Duration(random.Int64N(int64(most-least)))
	}
	for i := range testkit.Sized(2, 8) {
		c := writerContention{
			sites:    40 + random.IntN(260),
			perRound: 1 << random.IntN(5),
			round:    between(100*time.Millisecond, 160*time.Millisecond),
			write:    between(time.Millisecond, 2*time.Millisecond),
			pause:    between(0, time.Millisecond),
		}
		if i%2 == 1 { // so long that the limit of half a second applies
			c.round = between(250*time.Millisecond, time.Second)
		}
		consumersTime := min(3*c.round, 500*time.Millisecond)
		due, share := float64(c.round)/float64(c.round+consumersTime), c.shareOfSites(t)
		require.Less(t, share, due+0.01, "a busy consumer gets its time: %+v", c)
		require.Greater(t, share, due*usable, "a busy consumer gets no more than its time: %+v", c)

		c.pause = between(50*time.Millisecond, time.Second)
		require.Greater(t, c.shareOfSites(t), usable, "a consumer that waits for its receiver does not slow the sites: %+v", c)
	}
}

// writerContention describes sites with endless backlogs, and a consumer that wants the writer too.
type writerContention struct {
	sites    int
	perRound int           // how many requests fill a round
	round    time.Duration // how long those requests hold the writer together
	write    time.Duration // how long the consumer holds the writer,
	pause    time.Duration // and how long it then waits
}

// shareOfSites returns the part of the time in which the sites hold the writer.
func (c writerContention) shareOfSites(t *testing.T) (share float64) {
	const rounds = 5
	synctest.Test(t, func(t *testing.T) {
		_, h := directRequester(t)
		ctx, stop := context.WithCancel(t.Context())
		request := c.round / time.Duration(c.perRound)
		var began []time.Time // of each request; only the writer's holder touches it
		take := func(*store.Tx) error {
			began = append(began, time.Now())
			if len(began) > rounds*c.perRound {
				stop()
			}
			time.Sleep(request)
			return nil
		}
		var callers sync.WaitGroup
		turns := newWriteScheduler(h.db)
		for range c.sites {
			callers.Go(func() {
				for ctx.Err() == nil {
					turns.submit(ctx, eventQuotaPerQueue/c.perRound, func() { assert.NoError(t, h.db.Update(t.Context(), take)) })
				}
			})
		}
		synctest.Wait() // the first round is full too
		callers.Go(func() { turns.run(ctx) })
		callers.Go(func() {
			for retry.Sleep(ctx, c.pause) {
				assert.NoError(t, h.db.UpdateLazy(t.Context(), func(*store.Tx) error { time.Sleep(c.write); return nil }))
			}
		})
		callers.Wait()
		share = float64(rounds*c.round) / float64(began[rounds*c.perRound].Sub(began[0]))
	})
	return share
}

// TestBacklogsWaitOutsideTheWriter sends many backlogs while the writer is held. A consumer
// that comes next must find only one round ahead of it.
func TestBacklogsWaitOutsideTheWriter(t *testing.T) {
	const sites, perRound = 12, 4
	synctest.Test(t, func(t *testing.T) {
		ask, h := directRequester(t)
		var backlogs [sites][]byte
		for i := range backlogs {
			require.True(t, ask(t, fmt.Sprint("shop-", i), encoded(t, fleet.Request{Verb: "begin", Seq: 1})).Exists)
			q := fleet.Request{Verb: "take"}
			for position := range int64(eventQuotaPerQueue / perRound) {
				q.Events = append(q.Events, saleEvent(position+1, ulid.Make().String()))
			}
			backlogs[i] = encoded(t, q)
		}
		var requests sync.WaitGroup
		var ahead int
		require.NoError(t, h.db.Update(t.Context(), func(*store.Tx) error {
			for i, backlog := range backlogs {
				requests.Go(func() { assert.Equal(t, eventQuotaPerQueue/perRound, ask(t, fmt.Sprint("shop-", i), backlog).Stored) })
			}
			synctest.Wait()
			ahead = h.db.Stats().Waiting
			return nil
		}))
		requests.Wait()
		require.Positive(t, ahead)
		require.LessOrEqual(t, ahead, perRound)
	})
}
