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
	"outlog/store"
)

// TestAckComesAfterCommit: while a batch's handlers have run and nothing is
// committed, nothing is acked.
func TestAckComesAfterCommit(t *testing.T) {
	r := newRig(t, store.Options{})
	src := newScript()
	gate := failpoint.NewGate()
	defer gate.Open()
	o := polling(options("c", failing("c", fine)), time.Minute)
	o.Failpoint = failpoint.At(failpoint.ConsumerAfterHandler, 1, gate.Wait)
	c, _ := r.run(src, o)
	r.eventually("1", `SELECT count(*) FROM outlog_consumers`)
	last := r.append("a")
	send(t, src.ch, []consumer.Delivery{src.delivery(r, 1, last)})
	testkit.Receive(t, gate.Reached())
	require.Zero(t, src.acked.Load())
	gate.Open()
	require.NoError(t, r.wait(c, last))
	require.Eventually(t, func() bool { return src.acked.Load() == 1 }, testkit.Limit, time.Millisecond)
}

// TestInstanceKilledBetweenEffectAndAck: two instances on one durable. One dies
// with the effect committed and the delivery not acked; the other gets the
// delivery again, acks it, and there is one effect.
func TestInstanceKilledBetweenEffectAndAck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, store.Options{})
		first, second := newScript(), newScript()
		o := polling(options("c", failing("c", fine)), time.Minute)
		dying := o
		var dies atomic.Bool
		committed, killed := make(chan struct{}, 10), make(chan struct{})
		dying.Failpoint = func(point string) error {
			if point != failpoint.ConsumerAfterCommit || !dies.Load() {
				return nil
			}
			committed <- struct{}{}
			<-killed
			return errors.New("killed")
		}
		last := r.append("z")
		other, _ := r.run(second, o)
		require.NoError(t, r.wait(other, last))
		synctest.Wait() // it has read the log once, and now handles only what is delivered to it
		c, stop := r.run(first, dying)
		last = r.append("y")
		send(t, first.ch, []consumer.Delivery{first.delivery(r, 2, last)})
		require.NoError(t, r.wait(c, last))
		require.Eventually(t, func() bool { return first.acked.Load() == 2 }, time.Minute, time.Millisecond)
		synctest.Wait()
		dies.Store(true)
		last = r.append("a")
		send(t, first.ch, []consumer.Delivery{first.delivery(r, 3, last)})
		receive(t, committed)
		stopped := make(chan struct{})
		go func() {
			stop()
			close(stopped)
		}()
		synctest.Wait() // its context is over before it goes on
		close(killed)
		receive(t, stopped)
		require.Equal(t, int64(2), first.acked.Load())
		send(t, second.ch, []consumer.Delivery{second.delivery(r, 3, last)})
		require.NoError(t, r.wait(other, last))
		require.Eventually(t, func() bool { return second.acked.Load() == 3 }, time.Minute, time.Millisecond)
		require.Equal(t, "z1 y1 a1", r.effects("c"))
		require.Zero(t, other.Status().Strays)
	})
}

// TestStaleBatchIsNotApplied: the consumer is reset between its read of the log and
// its transaction.
func TestStaleBatchIsNotApplied(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, store.Options{})
		src := newScript()
		first := r.append("a") // before the first poll: the next one is a minute away
		c, _ := r.run(src, polling(options("c", failing("c", fine)), time.Minute))
		require.NoError(t, r.wait(c, first))
		synctest.Wait()
		last := r.append("b")
		require.NoError(t, r.db.Update(t.Context(), func(tx *store.Tx) error {
			send(t, src.ch, []consumer.Delivery{src.delivery(r, 2, last)})
			synctest.Wait() // it has read b, and waits for the writer
			for _, q := range []string{`UPDATE outlog_consumers SET position = 0, generation = generation + 1`, `DELETE FROM outlog_inbox`, `DELETE FROM effects`} {
				if _, err := tx.ExecContext(t.Context(), q); err != nil {
					return err
				}
			}
			return nil
		}))
		require.NoError(t, r.wait(c, last))
		require.Equal(t, "a1 b1", r.effects("c"))
	})
}

// TestAttemptsOutliveARestart: a restart neither counts as an attempt nor resets the count.
func TestAttemptsOutliveARestart(t *testing.T) {
	r := newRig(t, store.Options{})
	r.append("a")
	o := options("c", failing("c", func(e consumer.Event[string]) error { return consumer.RetryAfter(time.Hour, errors.New("later")) }))
	for range 3 {
		_, stop := r.run(down{}, o)
		r.eventually("retrying 1", `SELECT state || ' ' || attempts FROM outlog_parked`)
		stop()
	}
	r.eventually("1", `SELECT count(*) FROM outlog_attempts`)
}

// TestConsumerThatAppendsDoesNotRepeatItself: applied again after a reset, it
// appends nothing new; and the reset has to be forced.
func TestConsumerThatAppendsDoesNotRepeatItself(t *testing.T) {
	r := newRig(t, store.Options{})
	last := r.append("a", "b")
	o := appending(r)
	c, stop := r.run(down{}, o)
	require.NoError(t, r.wait(c, last))
	r.eventually("4", `SELECT count(*) FROM outbox`)
	require.ErrorContains(t, r.reset("beginning"), consumer.ErrAppends.Error())
	r.exec(`INSERT INTO outlog_requests (consumer, verb, argument, requested_at) VALUES ('c', 'reset', '{"to":"beginning","force":true}', 0)`)
	r.eventually("2", `SELECT generation FROM outlog_consumers`)
	r.eventually("4 4", `SELECT position || ' ' || (SELECT count(*) FROM outbox) FROM outlog_consumers`)
	stop()
	require.Equal(t, "a1 b1", r.effects("c"))
}
