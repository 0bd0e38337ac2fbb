package consumer_test

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/dev/testkit"
	"outlog/internal/engine/wakeup"
	"outlog/outbox"
	"outlog/store"
)

func TestRetryAfterIsKept(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		f.appendPlaced("a")
		var callTimes []time.Time
		f.run(unavailableSource{}, withPoll(applyOptions("c", recordThen("c", func(e placedEvent) error {
			callTimes = append(callTimes, time.Now())
			if e.Attempt == 1 {
				return consumer.RetryAfter(time.Hour, errors.New("too many requests"))
			}
			return nil
		})), time.Minute))

		time.Sleep(2 * time.Hour)
		require.Len(t, callTimes, 2)
		require.WithinDuration(t, callTimes[0].Add(time.Hour), callTimes[1], 100*time.Millisecond)
	})
}

// TestDueEventsAreReadOnlyOnce: of many large events that are due together, a batch
// reads those it has time for.
func TestDueEventsAreReadOnlyOnce(t *testing.T) {
	testkit.OnlyInCI(t)
	if testing.Short() {
		t.Skip("much work of one goroutine")
	}
	synctest.Test(t, func(t *testing.T) {
		const events, size = 60, 100_000
		f := newFixture(t)
		require.NoError(t, f.db.Update(context.Background(), func(tx *store.Tx) error {
			for i := range events {
				_, err := f.log.Append(context.Background(), tx, outbox.Event{
					AggregateType: "order",
					AggregateID:   fmt.Sprint(i),
					Type:          "Placed",
					Data:          strings.Repeat("x", size),
				})
				if err != nil {
					return err
				}
			}
			return nil
		}))
		opts := withPoll(applyOptions("c", func(_ context.Context, _ *store.Tx, e placedEvent) error {
			if e.Attempt == 1 {
				return consumer.RetryAfter(time.Hour, errors.New("later"))
			}
			time.Sleep(20 * time.Millisecond) // longer than BatchTime
			return nil
		}), time.Minute)
		f.run(unavailableSource{}, opts)
		time.Sleep(30 * time.Minute)

		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		time.Sleep(time.Hour)
		runtime.ReadMemStats(&after)

		f.waitForCount(events, `outlog_inbox`)
		require.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(10*events*size), "each is read once, not in every batch")
	})
}

// TestImmediateRetriesDoNotBlockNewEvents: an event that is due again as soon as it has failed
// does not keep the consumer from seeing new ones.
func TestImmediateRetriesDoNotBlockNewEvents(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		src := newFakeSource()
		opts := applyOptions("c", recordThen("c", func(e placedEvent) error {
			if e.AggregateID == "a" {
				time.Sleep(100 * time.Millisecond) // all attempts take longer than wait does
				return consumer.RetryAfter(0, errors.New("not yet"))
			}
			return nil
		}))
		opts.MaxAttempts = 1000
		opts.Poll = time.Minute
		c, _ := f.run(src, opts)
		synctest.Wait() // the first poll is over

		f.appendPlaced("a", "b")
		send(t, src.deliveries, []wakeup.Delivery{src.delivery(f, 1, 1)})
		time.Sleep(time.Second)
		send(t, src.deliveries, []wakeup.Delivery{src.delivery(f, 2, 2)})
		require.NoError(t, f.waitApplied(c, 2))
	})
}

// Failing events that fill many batches do not block a good one, and each is handled once per attempt.
func TestManyFailingEventsDoNotBlockAGoodOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		const poisonEvents = 100
		f.appendPlaced(numberedIDs("bad", poisonEvents)...)
		last := f.appendPlaced("good")
		var calls atomic.Int64
		opts := applyOptions("c", recordThen("c", func(e placedEvent) error {
			if strings.HasPrefix(e.AggregateID, "bad") {
				calls.Add(1)
				return consumer.RetryAfter(time.Hour, errors.New("poison"))
			}
			return nil
		}))
		opts.BatchRows = 8

		c, stop := f.run(unavailableSource{}, opts)
		time.Sleep(80 * time.Second) // after 20 failures, probes are up to a second apart
		require.NoError(t, f.waitApplied(c, last))
		stop()

		require.Equal(t, "good1", f.effects("c"))
		require.Equal(t, int64(poisonEvents), calls.Load())
		f.waitForCount(poisonEvents, `outlog_parked WHERE state = 'retrying' AND attempts = 1`)
	})
}

// TestFailingEventsDoNotStarveTheLog: parked events that are due again as soon
// as they have failed do not keep fresh ones from being applied.
func TestFailingEventsDoNotStarveTheLog(t *testing.T) {
	const pastBackoff = 10 * time.Millisecond // The options back off for at most 2 ms.
	const maxFailures = 20                    // generous; a starved log would wait until all attempts are used

	var clockOffset atomic.Int64 // the store's clock runs ahead of any backoff
	f := newFixtureWithStore(t, store.Options{Now: func() time.Time {
		return time.Now().Add(time.Duration(clockOffset.Load()))
	}})
	f.appendPlaced("bad1", "bad2", "bad3")
	last := f.appendPlaced(numberedIDs("good", 30)...)
	failures, failuresBeforeLastSuccess := 0, 0
	opts := applyOptions("c", recordThen("c", func(e placedEvent) error {
		if strings.HasPrefix(e.AggregateID, "bad") {
			clockOffset.Add(int64(pastBackoff))
			failures++
			return errors.New("poison")
		}
		failuresBeforeLastSuccess = failures
		return nil
	}))
	opts.MaxAttempts = 1000

	c, stop := f.run(unavailableSource{}, opts)
	require.NoError(t, f.waitApplied(c, last))
	stop()

	require.Less(t, failuresBeforeLastSuccess, maxFailures, "the log has its turn after each failure")
}
