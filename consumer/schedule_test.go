package consumer_test

import (
	"context"
	"errors"
	"fmt"
	"runtime"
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
	"outlog/internal/engine/parked"
	"outlog/outbox"
	"outlog/store"
)

// receiver is a scripted receiver of external effects that keeps a ledger of its calls.
type receiver struct {
	mu     sync.Mutex
	calls  []received
	answer func(aggregate string) (time.Duration, error)
}

// received is one call in the ledger.
type received struct {
	aggregate string
	version   int64
	began     time.Time
	ended     time.Time // zero while it is under way
	err       error
}

var errRefused = errors.New("answered 422 Unprocessable Entity\nthe tax id is missing")

func (p *receiver) do(ctx context.Context, e consumer.Event[string]) error {
	p.mu.Lock()
	took, err := p.answer(e.AggregateID)
	i := len(p.calls)
	p.calls = append(p.calls, received{aggregate: e.AggregateID, version: e.AggregateVersion, began: time.Now(), err: err})
	p.mu.Unlock()
	time.Sleep(took)
	if err == nil {
		consumer.Report(ctx, consumer.Response{Status: 200, Text: "thanks"})
	} else if errors.Is(err, errRefused) {
		consumer.Report(ctx, consumer.Response{Status: 422})
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.calls[i].ended = time.Now()
	return err
}

// set changes how the receiver answers: after a time, with err for the aggregates that have the
// prefix, and with success for all others.
func (p *receiver) set(prefix string, took time.Duration, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.answer = func(aggregate string) (time.Duration, error) {
		if strings.HasPrefix(aggregate, prefix) {
			return took, err
		}
		return time.Millisecond, nil
	}
}

// since returns the calls that began at or after a time, for the aggregates that have the prefix.
func (p *receiver) since(at time.Time, prefix string) []received {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(p.calls), func(c received) bool { return c.began.Before(at) || !strings.HasPrefix(c.aggregate, prefix) })
}

// target returns the options of a consumer like a target of `outlog run`.
func target(p *receiver) consumer.Options {
	o := polling(options("c", nil), time.Second)
	o.Routes = []consumer.Route{consumer.Do("Placed", p.do)}
	o.BackoffMin, o.BackoffMax, o.OutOfProcess = 10*time.Second, 6*time.Hour, true
	return o
}

func named(prefix string, n int) (names []string) {
	for i := range n {
		names = append(names, fmt.Sprint(prefix, i))
	}
	return names
}

func (r *rig) count(query string) (n int) {
	r.t.Helper()
	require.NoError(r.t, r.db.Reader().QueryRow(`SELECT count(*) FROM `+query).Scan(&n))
	return n
}

// TestFailuresStarveNoGoodEvent: however many events fail, and in whatever way, the events of a
// healthy aggregate are delivered promptly.
func TestFailuresStarveNoGoodEvent(t *testing.T) {
	for name, tc := range map[string]struct {
		took   time.Duration
		err    error
		within time.Duration
	}{
		"refused": {time.Millisecond, errRefused, 2 * time.Second},
		// The pace recovers gradually.
		"throttled":        {200 * time.Millisecond, consumer.Throttled(errRefused, time.Second), 45 * time.Second},
		"outage":           {time.Millisecond, consumer.Outage(errRefused), 31 * time.Second},
		"postponed slowly": {2 * time.Second, consumer.Later(errRefused, 0), 10 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r, p := newRig(t, store.Options{}), &receiver{}
				p.set("bad", tc.took, tc.err)
				o := target(p)
				o.Concurrency = 4
				r.append(named("bad", 50)...)
				r.run(nil, o)
				time.Sleep(time.Minute)
				r.append("good", "good", "good")
				time.Sleep(tc.within)
				require.Len(t, p.since(time.Time{}, "good"), 3)
			})
		})
	}
}

// TestParkedEventsLeaveRoom: while more parked events are due than can be pending, a new event
// still gets the next free worker.
func TestParkedEventsLeaveRoom(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, p := newRig(t, store.Options{}), &receiver{}
		p.set("bad", time.Second, consumer.Later(errRefused, 0))
		o := target(p)
		o.Concurrency = 2
		r.append(named("bad", 20)...)
		r.run(nil, o)
		time.Sleep(30*time.Second + time.Second/2)
		for i, name := range named("good", 6) {
			r.append(name)
			time.Sleep(time.Second)
			require.Len(t, p.since(time.Time{}, "good"), i+1)
			time.Sleep(time.Duration(i) * time.Second)
		}
	})
}

// TestBacklogStarvesNoRetry: a retry is made when it is due, although new events take every slot.
func TestBacklogStarvesNoRetry(t *testing.T) {
	for _, rate := range []float64{0, 5} {
		synctest.Test(t, func(t *testing.T) {
			r, p := newRig(t, store.Options{}), &receiver{}
			p.answer = func(aggregate string) (time.Duration, error) {
				if aggregate == "bad" {
					return 0, errRefused
				}
				return time.Second, nil
			}
			o := target(p)
			o.Concurrency, o.Rate = 1, rate
			r.append(append([]string{"bad"}, named("new", 60)...)...)
			r.run(nil, o)
			time.Sleep(15 * time.Second)
			require.Len(t, p.since(time.Time{}, "bad"), 2)
		})
	}
}

// TestRetriesLeaveASlotFree: retries that hang do not make a new event wait.
func TestRetriesLeaveASlotFree(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, p := newRig(t, store.Options{}), &receiver{}
		p.set("bad", 0, errRefused)
		r.append(named("bad", 12)...)
		r.run(nil, target(p))
		time.Sleep(time.Second)
		p.set("bad", 4*time.Second, errRefused)
		time.Sleep(10 * time.Second)
		r.append("good")
		time.Sleep(time.Millisecond)
		require.Len(t, p.since(time.Time{}, "good"), 1)
		time.Sleep(8 * time.Second)
		require.Equal(t, 12, r.count(`outlog_parked WHERE attempts = 2`))
	})
}

// TestProbesAlternate: while every call fails, every other one takes the newest untried event,
// whose aggregate is served from its first event.
func TestProbesAlternate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, p := newRig(t, store.Options{}), &receiver{}
		p.set("", time.Millisecond, errRefused)
		o := target(p)
		o.Concurrency = 1
		r.append(append(named("a", 100), "a98")...)
		r.run(nil, o)
		time.Sleep(700 * time.Millisecond)
		var probes []string
		for _, c := range p.since(time.Time{}, "")[20:] {
			probes = append(probes, fmt.Sprint(c.aggregate, "/", c.version))
		}
		require.Equal(t, []string{"a98/1", "a20/1", "a99/1", "a21/1", "a97/1", "a22/1"}, probes)
		require.Equal(t, 20, r.count(`outlog_attempts`), "probes use up no attempts")

		p.set("", time.Millisecond, nil)
		repaired := time.Now()
		time.Sleep(time.Second)
		require.Len(t, p.since(repaired, ""), 101, "each once, and those that failed are due at once")
		require.Equal(t, 101, r.count(`outlog_inbox`))
	})
}

// TestHopelessEventsDie: many events fail in a row, but successes in between prove that this is
// their own fault. Without successes none dies.
func TestHopelessEventsDie(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, p := newRig(t, store.Options{}), &receiver{}
		p.set("bad", time.Millisecond, errRefused)
		o := target(p)
		o.MaxAttempts = 3
		r.append(named("bad", 60)...)
		r.run(nil, o)
		time.Sleep(time.Minute)
		require.Zero(t, r.count(`outlog_parked WHERE state = 'dead'`))
		for range 8 {
			r.append("good")
			time.Sleep(5 * time.Second)
		}
		require.Equal(t, 60, r.count(`outlog_parked WHERE state = 'dead'`))
		require.Equal(t, 8, r.count(`outlog_inbox`))
	})
}

// TestRecoveryEndsTheBackoffOfFewEvents: too few events fail for a storm, for an hour. The first
// success makes them due, but a later success does not do so again.
func TestRecoveryEndsTheBackoffOfFewEvents(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, p := newRig(t, store.Options{}), &receiver{}
		p.set("", time.Millisecond, errRefused)
		r.append("a", "b", "hopeless")
		r.run(nil, polling(target(p), time.Minute))
		time.Sleep(time.Hour)
		p.set("hopeless", time.Millisecond, errRefused)
		repaired := time.Now()
		r.append("c")
		time.Sleep(time.Minute)
		require.Equal(t, 3, r.count(`outlog_inbox`))
		r.append("d")
		time.Sleep(time.Minute)
		require.Len(t, p.since(repaired, "hopeless"), 1)
	})
}

// TestThrottledDelay: the delay is the longest of what was asked for, a second, and the back-off.
func TestThrottledDelay(t *testing.T) {
	for _, tc := range []struct{ asked, backoff, least, most time.Duration }{
		{0, time.Millisecond, time.Second, time.Second},
		{time.Second, 10 * time.Second, time.Second, time.Second},
		{time.Minute, 10 * time.Second, time.Minute, time.Minute},
	} {
		synctest.Test(t, func(t *testing.T) {
			r, p := newRig(t, store.Options{}), &receiver{}
			p.set("", 0, consumer.Throttled(errRefused, tc.asked))
			o := target(p)
			o.BackoffMin, o.MaxAttempts = tc.backoff, 1
			r.append("a")
			r.run(nil, o)
			time.Sleep(tc.most + 10*time.Millisecond)
			calls := p.since(time.Time{}, "")
			require.Len(t, calls, 2)
			require.GreaterOrEqual(t, calls[1].began.Sub(calls[0].began), tc.least)
			require.Equal(t, 1, r.count(`outlog_parked WHERE attempts = 0 AND cause = 'throttled' AND failing_since > 0`))
		})
	}
}

// TestThrottledBacklogSlowsDown: after a full round the consumer only probes, until an operator
// asks for a retry.
func TestThrottledBacklogSlowsDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, p := newRig(t, store.Options{}), &receiver{}
		p.set("", 10*time.Millisecond, consumer.Throttled(errRefused, 2*time.Minute))
		r.append(named("a", 100)...)
		c, _ := r.run(nil, target(p))
		time.Sleep(100 * time.Second)
		require.Less(t, len(p.since(time.Time{}, "")), 35)
		require.True(t, c.Status().Down)
		progress, err := parked.ReadProgress(t.Context(), r.db.Reader(), "c")
		require.NoError(t, err)
		require.WithinRange(t, progress.NextProbeAt, time.Now(), time.Now().Add(21*time.Second), "it holds as long as it was asked to")

		time.Sleep(time.Until(progress.NextProbeAt) + time.Second)
		p.set("", time.Millisecond, nil)
		require.NoError(t, r.db.Update(t.Context(), func(tx *store.Tx) error { return parked.Queue{Consumer: "c"}.ResetBackoff(t.Context(), tx) }))
		time.Sleep(2 * time.Second)
		require.Equal(t, 100, r.count(`outlog_inbox`)+r.count(`outlog_parked WHERE cause = 'throttled'`))
	})
}

// TestRate: calls keep to the rate, and use all of it.
func TestRate(t *testing.T) {
	for _, rate := range []float64{0.1, 10, 500} {
		synctest.Test(t, func(t *testing.T) {
			r, p := newRig(t, store.Options{}), &receiver{}
			p.set("", time.Millisecond, nil)
			o := polling(target(p), time.Minute)
			o.Rate = rate
			r.append(slices.Concat(named("a", 30), slices.Repeat([]string{"line"}, 30))...)
			c, _ := r.run(nil, o)
			interval := time.Duration(float64(time.Second) / rate)
			time.Sleep(30 * interval)
			require.InDelta(t, 30+0.02*rate, len(p.since(time.Time{}, "")), 1.5)
			require.True(t, c.Status().Throttled)
			time.Sleep(31 * interval)
			require.Len(t, p.since(time.Time{}, ""), 60)
		})
	}
}

// TestSkippedProvesNothing: events that the handler skips are finished at once, and neither end
// an outage nor use up the rate.
func TestSkippedProvesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, store.Options{})
		o := polling(anyOptions(nil, func(ctx context.Context, e consumer.Event[[]byte]) error {
			if e.AggregateID == "wanted" {
				return consumer.Outage(errRefused)
			}
			consumer.Report(ctx, consumer.Response{Skipped: true})
			return nil
		}), time.Second)
		o.Rate = 1
		r.append(append(named("a", 20), "wanted")...)
		c, _ := r.run(nil, o)
		time.Sleep(time.Second / 2)
		require.Equal(t, 20, r.count(`outlog_inbox`))
		began := c.Status().PausedSince
		r.append("b")
		time.Sleep(5 * time.Second)
		require.Equal(t, 21, r.count(`outlog_inbox`))
		require.NotZero(t, began)
		require.Equal(t, began, c.Status().PausedSince)
		require.Zero(t, c.Status().LastSuccessAt)
		require.Zero(t, r.count(`outlog_minutes WHERE delivered > 0`))
	})
}

// TestResetWaitsOnlyForRunningEffects: a backlog of slow effects does not keep a reset waiting.
func TestResetWaitsOnlyForRunningEffects(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, p := newRig(t, store.Options{}), &receiver{}
		p.set("", 8*time.Second, nil)
		o := target(p)
		o.DrainTimeout, o.Clear = 5*time.Second, func(context.Context, *store.Tx, int64) error { return nil }
		r.append(slices.Repeat(named("a", 20), 5)...)
		r.run(nil, o)
		time.Sleep(time.Second / 2)
		require.NoError(t, r.reset("beginning"))
		require.Zero(t, r.count(`outlog_inbox`))
		p.set("", 0, nil)
		time.Sleep(10 * time.Second)
		require.Equal(t, 100, r.count(`outlog_inbox`))
	})
}

// TestOtherTypesNeedFewBatches: a consumer with room for one effect passes over events of other
// types in whole batches.
func TestOtherTypesNeedFewBatches(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, store.Options{})
		r.append(named("a", 1000)...)
		last := r.cancelled("x")
		o := anyOptions([]string{"Cancelled"}, func(context.Context, consumer.Event[[]byte]) error { return nil })
		o.Room = func() int { return 1 }
		before := r.db.Stats().Holds.Count
		c, _ := r.run(nil, o)
		require.NoError(t, r.wait(c, last))
		require.Less(t, r.db.Stats().Holds.Count-before, uint64(20))
	})
}

// TestPayloadsInMemoryAreBounded: neither handlers that wait nor effects that wait for them keep
// all their payloads in memory.
func TestPayloadsInMemoryAreBounded(t *testing.T) {
	testkit.OnlyWhole(t)
	for _, concurrency := range []int{16, 128} {
		synctest.Test(t, func(t *testing.T) {
			const events, size = 128, 512 << 10
			r := newRig(t, store.Options{})
			for i := range events {
				require.NoError(t, r.db.Update(t.Context(), func(tx *store.Tx) error {
					_, err := r.log.Append(t.Context(), tx, outbox.Event{AggregateType: "order", AggregateID: fmt.Sprint(i), Type: "Placed",
						ContentType: "text/plain", Payload: make([]byte, size)})
					return err
				}))
			}
			heap := func() int64 {
				var m runtime.MemStats
				runtime.GC()
				runtime.ReadMemStats(&m)
				return int64(m.HeapAlloc)
			}
			var calls atomic.Int64
			answer := make(chan struct{})
			o := polling(anyOptions(nil, func(context.Context, consumer.Event[[]byte]) error { calls.Add(1); <-answer; return nil }), time.Second)
			o.Concurrency = concurrency
			before := heap()
			r.run(nil, o)
			defer close(answer)
			time.Sleep(time.Second)
			require.EqualValues(t, concurrency, calls.Load())
			require.Less(t, heap()-before, int64(44<<20))
		})
	}
}

// TestRecordsOutlastTrouble: records that cannot be stored are kept until they can.
func TestRecordsOutlastTrouble(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, p := newRig(t, store.Options{}), &receiver{}
		p.set("", 0, nil)
		r.exec(`CREATE TRIGGER refuse BEFORE INSERT ON outlog_minutes BEGIN SELECT RAISE(ABORT, 'not now'); END`)
		r.run(nil, target(p))
		for range 3 {
			r.append("a")
			time.Sleep(time.Second)
		}
		require.Equal(t, 3, r.count(`outlog_inbox`))
		r.exec(`DROP TRIGGER refuse`)
		r.eventually("1 2 3", `SELECT group_concat(position, ' ' ORDER BY seq) FROM outlog_responses`)
		r.eventually("3", `SELECT sum(delivered) FROM outlog_minutes`)
	})
}

// TestLineNeedsOneTransactionPerEvent: the result of an event starts the next of its aggregate.
func TestLineNeedsOneTransactionPerEvent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, p := newRig(t, store.Options{}), &receiver{}
		p.set("", 0, nil)
		r.append(slices.Repeat([]string{"a"}, 100)...)
		before := r.db.Stats().Holds.Count
		r.run(nil, target(p))
		r.eventually("100", `SELECT count(*) FROM outlog_inbox`)
		require.Less(t, r.db.Stats().Holds.Count-before, uint64(120))
	})
}

// TestResultStartsNoApplyHandler: the next event of an aggregate gets a transaction if its route
// needs one.
func TestResultStartsNoApplyHandler(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, p := newRig(t, store.Options{}), &receiver{}
		p.set("", time.Second, nil)
		o := target(p)
		o.Routes = append(o.Routes, consumer.Apply("Cancelled", failing("c", fine)))
		r.append("a")
		r.cancelled("a")
		r.run(nil, o)
		time.Sleep(2 * time.Second)
		require.Equal(t, "a2", r.effects("c"))
		require.Zero(t, r.count(`outlog_attempts`))
	})
}

// TestBusyAggregatesStarveNoOther: aggregates that always have a next event leave room for others.
func TestBusyAggregatesStarveNoOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, p := newRig(t, store.Options{}), &receiver{}
		p.set("busy", 100*time.Millisecond, nil)
		o := target(p)
		o.Concurrency = 1
		r.append(slices.Repeat([]string{"busy"}, 60)...)
		r.run(nil, o)
		for i := range 12 {
			r.append(slices.Repeat([]string{fmt.Sprint("busy", i)}, 20)...)
		}
		r.append("quiet")
		time.Sleep(6 * time.Second)
		require.Len(t, p.since(time.Time{}, "quiet"), 1)
	})
}

// TestStatsAreStored checks what is kept of successes, failed attempts and failures that do not count.
func TestStatsAreStored(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, p := newRig(t, store.Options{}), &receiver{}
		ctx, db := t.Context(), r.db.Reader()
		p.set("bad", 30*time.Millisecond, errRefused)
		r.append("good", "bad")
		c, stop := r.run(nil, target(p))
		began := r.db.Now()
		time.Sleep(time.Second)
		require.Equal(t, 1, r.count(`outlog_attempts WHERE status = 422 AND duration_us = 30000 AND error LIKE '%tax id%'`))
		successes, err := parked.ReadResponses(ctx, db, "c", false, 10)
		require.NoError(t, err)
		require.Len(t, successes, 1)
		require.Equal(t, parked.Response{EventID: successes[0].EventID, Position: 1, Attempt: 1, Status: 200, Duration: time.Millisecond,
			Answer: "thanks", At: began.Add(time.Millisecond)}, successes[0])

		p.set("bad", 0, consumer.Throttled(errRefused, time.Hour))
		time.Sleep(10 * time.Second)
		stop()
		excused, err := parked.ReadResponses(ctx, db, "c", true, 10)
		require.NoError(t, err)
		require.Len(t, excused, 1)
		progress, err := parked.ReadProgress(ctx, db, "c")
		require.NoError(t, err)
		require.Equal(t, began.Add(time.Millisecond), progress.SucceededAt)
		require.Equal(t, began.Add(30*time.Millisecond), progress.FailingSince)
		require.Equal(t, parked.Response{Failed: true, Status: 422, Answer: errRefused.Error(), At: excused[0].At}, progress.Last)
		require.Equal(t, progress.FailingSince, c.Status().SameFailureSince)

		c, _ = r.run(nil, target(p))
		synctest.Wait()
		require.Equal(t, progress.SucceededAt, c.Status().LastSuccessAt, "it outlives a restart")
	})
}
