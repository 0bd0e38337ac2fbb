package consumer_test

import (
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/base/failpoint"
	"outlog/internal/dev/testkit"
	"outlog/internal/engine/wakeup"
	"outlog/store"
)

// TestAckComesAfterCommit: while a batch's handlers have run and nothing is
// committed, nothing is acked.
func TestAckComesAfterCommit(t *testing.T) {
	f := newFixture(t)
	src := newFakeSource()
	gate := failpoint.NewGate()
	defer gate.Open()
	opts := withPoll(recordingOptions("c"), time.Minute)
	opts.Engine.Failpoint = failpoint.At(failpoint.ConsumerAfterHandler, 1, gate.Wait)
	c, _ := f.run(src, opts)
	f.waitForCount(1, `outlog_consumers`)

	last := f.appendPlaced("a")
	send(t, src.deliveries, []wakeup.Delivery{src.delivery(f, 1, last)})
	testkit.Receive(t, gate.Reached())
	require.Zero(t, src.acked.Load())

	gate.Open()
	require.NoError(t, f.waitApplied(c, last))
	require.Eventually(t, func() bool { return src.acked.Load() == 1 }, testkit.Limit, time.Millisecond)
}

// TestInstanceKilledBetweenEffectAndAck: two instances on one durable. One dies
// with the effect committed and the delivery not acked; the other gets the
// delivery again, acks it, and there is one effect.
func TestInstanceKilledBetweenEffectAndAck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		first, second := newFakeSource(), newFakeSource()
		opts := withPoll(recordingOptions("c"), time.Minute)
		dying := opts
		var dies atomic.Bool
		committed, killed := make(chan struct{}, 10), make(chan struct{})
		dying.Engine.Failpoint = func(point string) error {
			if point != failpoint.ConsumerAfterCommit || !dies.Load() {
				return nil
			}
			committed <- struct{}{}
			<-killed
			return errors.New("killed")
		}

		// The surviving instance becomes idle.
		last := f.appendPlaced("z")
		survivor, _ := f.run(second, opts)
		require.NoError(t, f.waitApplied(survivor, last))
		synctest.Wait() // it has read the log once, and now handles only what is delivered to it

		// The dying instance handles one event normally.
		c, stop := f.run(first, dying)
		last = f.appendPlaced("y")
		send(t, first.deliveries, []wakeup.Delivery{first.delivery(f, 2, last)})
		require.NoError(t, f.waitApplied(c, last))
		require.Eventually(t, func() bool { return first.acked.Load() == 2 }, time.Minute, time.Millisecond)
		synctest.Wait()

		// It commits the next event, and is killed before the ack.
		dies.Store(true)
		last = f.appendPlaced("a")
		send(t, first.deliveries, []wakeup.Delivery{first.delivery(f, 3, last)})
		receive(t, committed)
		stopped := make(chan struct{})
		go func() {
			stop()
			close(stopped)
		}()
		synctest.Wait() // its context is over before it continues
		close(killed)
		receive(t, stopped)
		require.Equal(t, int64(2), first.acked.Load())

		// The stream redelivers the event to the survivor.
		send(t, second.deliveries, []wakeup.Delivery{second.delivery(f, 3, last)})
		require.NoError(t, f.waitApplied(survivor, last))
		require.Eventually(t, func() bool { return second.acked.Load() == 3 }, time.Minute, time.Millisecond)
		require.Equal(t, "z1 y1 a1", f.effects("c"))
		require.Zero(t, survivor.Status().Engine.Strays)
	})
}

// The consumer is reset between its read of the log and its transaction. It drops that batch, and starts
// over.
func TestStaleBatchIsNotApplied(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		src := newFakeSource()
		first := f.appendPlaced("a") // before the first poll: the next one is a minute away
		c, _ := f.run(src, withPoll(recordingOptions("c"), time.Minute))
		require.NoError(t, f.waitApplied(c, first))
		synctest.Wait()

		last := f.appendPlaced("b")
		require.NoError(t, f.db.Update(t.Context(), func(tx *store.Tx) error {
			send(t, src.deliveries, []wakeup.Delivery{src.delivery(f, 2, last)})
			synctest.Wait() // it has read b, and waits for the writer
			for _, q := range []string{
				`UPDATE outlog_consumers SET position = 0, generation = generation + 1`,
				`DELETE FROM outlog_inbox`,
				`DELETE FROM effects`,
			} {
				if _, err := tx.ExecContext(t.Context(), q); err != nil {
					return err
				}
			}
			return nil
		}))

		require.NoError(t, f.waitApplied(c, last))
		require.Equal(t, "a1 b1", f.effects("c"))
	})
}

// TestAttemptsOutliveARestart: a restart neither counts as an attempt nor resets the count.
func TestAttemptsOutliveARestart(t *testing.T) {
	f := newFixture(t)
	f.appendPlaced("a")
	opts := applyOptions("c", recordThen("c", func(e placedEvent) error {
		return consumer.RetryAfter(time.Hour, errors.New("later"))
	}))

	for range 3 {
		_, stop := f.run(unavailableSource{}, opts)
		f.waitForValue("retrying", `SELECT state FROM outlog_parked`)
		require.EqualValues(t, 1, f.queryInt(`SELECT attempts FROM outlog_parked`))
		stop()
	}

	f.waitForCount(1, `outlog_attempts`)
}

// The reset of a consumer that appends events must be forced, and the replay appends nothing new.
func TestConsumerThatAppendsDoesNotRepeatItself(t *testing.T) {
	f := newFixture(t)
	last := f.appendPlaced("a", "b")
	opts := appendingOptions(f)
	c, stop := f.run(unavailableSource{}, opts)
	require.NoError(t, f.waitApplied(c, last))
	f.waitForCount(4, `outbox`)

	require.ErrorContains(t, f.reset("beginning"), consumer.ErrAppends.Error())

	f.exec(`INSERT INTO outlog_requests (consumer, verb, argument, requested_at)
		VALUES ('c', 'reset', '{"to":"beginning","force":true}', 0)`)
	f.waitForValue("2", `SELECT generation FROM outlog_consumers`)
	f.waitForValue("4", `SELECT position FROM outlog_consumers`)
	require.Equal(t, 4, f.count(`outbox`))
	stop()
	require.Equal(t, "a1 b1", f.effects("c"))
}
