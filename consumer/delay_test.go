package consumer_test

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/outbox"
	"outlog/store"
)

// delayed appends an event that is not delivered before wait has passed.
func (r *rig) delayed(aggregate string, wait time.Duration) (position int64) {
	r.t.Helper()
	require.NoError(r.t, r.db.Update(context.Background(), func(tx *store.Tx) error {
		out, err := r.log.Append(context.Background(), tx, outbox.Event{AggregateType: "order", AggregateID: aggregate, Type: "Placed", Data: aggregate,
			NotBefore: tx.Now().Add(wait)})
		if err == nil {
			position = out[0].Position
		}
		return err
	}))
	return position
}

// delaying are the two kinds of handler; what they get is in the table effects.
func delaying(r *rig) map[string]consumer.Options {
	do := options("c", nil)
	do.Routes = []consumer.Route{consumer.Do("Placed", func(ctx context.Context, e consumer.Event[string]) error {
		return r.db.Update(ctx, func(tx *store.Tx) error { return effect(ctx, tx, "c", e) })
	})}
	do.Concurrency = 1
	return map[string]consumer.Options{"apply": polling(options("c", failing("c", fine)), time.Minute), "do": polling(do, time.Minute)}
}

// TestDelayedEvent: it is not delivered before its time, and then at once. Later
// events of its aggregate wait for it, others do not, and a restart makes no
// difference.
func TestDelayedEvent(t *testing.T) {
	for _, kind := range []string{"apply", "do"} {
		t.Run(kind, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newRig(t, store.Options{})
				r.append("a")
				wait := r.delayed("a", time.Hour)
				due := time.Now().Add(time.Hour)
				r.append("b", "a", "b")
				r.delayed("b", -time.Hour) // long over
				for i := range 40 {        // enough for inbox rows by the run, with one in their middle
					r.append(fmt.Sprint("c", i, "v"))
				}
				late := r.delayed("d", 2*time.Hour)
				last := r.append("d")
				c, stop := r.run(down{}, delaying(r)[kind])
				require.NoError(t, r.wait(c, r.append("z")))
				err := r.wait(c, wait)
				require.ErrorIs(t, err, consumer.ErrParked)
				require.ErrorContains(t, err, "is delayed at consumer c: waits for its time")
				require.ErrorIs(t, r.wait(c, last), consumer.ErrParked)
				const others = `SELECT group_concat(aggregate || version, ' ' ORDER BY aggregate, n) FROM effects WHERE aggregate IN ('a', 'b', 'd')`
				r.eventually("a1 b1 b2 b3", others)
				r.eventually("45", `SELECT count(*) FROM effects`)
				r.eventually("45", `SELECT count(*) FROM outlog_inbox`)
				r.eventually("delayed0 blocked0 delayed0 blocked0", `SELECT group_concat(state || attempts, ' ' ORDER BY position) FROM outlog_parked`)
				stop()

				c, _ = r.run(down{}, delaying(r)[kind])
				time.Sleep(time.Until(due) - time.Millisecond)
				synctest.Wait()
				r.eventually("45", `SELECT count(*) FROM effects`)
				time.Sleep(2 * time.Millisecond)
				require.NoError(t, r.wait(c, wait))
				require.Less(t, time.Since(due), time.Second)
				r.eventually("a1 a2 a3 b1 b2 b3", others)
				require.Less(t, c.Status().Latency.Sum, 1.5*3600, "only the blocked event's hour counts as latency, not the delayed one's")
				require.ErrorIs(t, r.wait(c, late), consumer.ErrParked)
				time.Sleep(time.Hour)
				require.NoError(t, r.wait(c, late))
				r.eventually("a1 a2 a3 b1 b2 b3 d1 d2", others)
				require.Zero(t, c.Status().Failed)
			})
		})
	}
}

// TestDelayedBehindAFailure: an event whose aggregate is freed before its time
// still waits for it.
func TestDelayedBehindAFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, store.Options{})
		r.append("a")
		wait := r.delayed("a", time.Hour)
		tries := 0
		c, _ := r.run(down{}, polling(options("c", failing("c", func(consumer.Event[string]) error {
			if tries++; tries < 3 {
				return fmt.Errorf("not yet")
			}
			return nil
		})), time.Minute))
		time.Sleep(30 * time.Minute)
		r.eventually("a1", `SELECT group_concat(aggregate || version) FROM effects`)
		r.eventually("delayed", `SELECT state FROM outlog_parked`)
		time.Sleep(31 * time.Minute)
		require.NoError(t, r.wait(c, wait))
		r.eventually("a1,a2", `SELECT group_concat(aggregate || version) FROM effects`)
		require.Equal(t, 4, tries)
	})
}

// TestFailsSinceItFailed: the failure time does not include an event's delay.
// Otherwise the event would be reported as failing for an hour.
func TestFailsSinceItFailed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, store.Options{})
		r.delayed("a", time.Hour)
		r.run(down{}, polling(options("c", failing("c", func(consumer.Event[string]) error { return fmt.Errorf("no") })), time.Minute))
		time.Sleep(time.Hour + 10*time.Second)
		r.eventually("1 1", `SELECT format('%d %d', attempts > 1, (parked_at - created_at) / 3600000000) FROM outlog_parked JOIN outbox USING (event_id)`)
	})
}

// TestDelayedWhenTheClockStepsBack: NotBefore is a wall-clock time, not a duration.
func TestDelayedWhenTheClockStepsBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var back time.Duration
		r := newRig(t, store.Options{Now: func() time.Time { return time.Now().Add(-back) }})
		wait := r.delayed("a", time.Hour)
		_, stop := r.run(down{}, polling(options("c", failing("c", fine)), time.Minute))
		r.eventually("delayed", `SELECT state FROM outlog_parked`)
		stop()
		back = 5 * time.Hour
		c, _ := r.run(down{}, polling(options("c", failing("c", fine)), time.Minute))
		time.Sleep(5 * time.Hour)
		r.eventually("delayed", `SELECT state FROM outlog_parked`)
		time.Sleep(61 * time.Minute)
		require.NoError(t, r.wait(c, wait))
	})
}

// TestDamagedNotBeforeIsDead: plain SQL can append an event whose not_before is not a time.
func TestDamagedNotBeforeIsDead(t *testing.T) {
	r := newRig(t, store.Options{})
	r.exec(`INSERT INTO outbox (event_id, aggregate_type, aggregate_id, aggregate_version, previous_position, type, payload, headers, created_at)
		VALUES ('01JZZZZZZZZZZZZZZZZZZZZZZ1', 'order', 'a', 1, 0, 'Placed', x'226122', '{"not_before":"soon"}', 0)`)
	c, _ := r.run(down{}, options("c", failing("c", fine)))
	require.NoError(t, r.wait(c, r.append("b")))
	r.eventually("dead1", `SELECT state || attempts FROM outlog_parked WHERE last_error LIKE '%header not_before of event%cannot parse%'`)
}

// TestClockMovesDuringACheckpoint moves a test's clock just after the dispatcher has found nothing due.
// The clock then stands still, and the event that has become due must be handled anyway.
func TestClockMovesDuringACheckpoint(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		var elapsed atomic.Int64
		r := newRig(t, store.Options{Now: func() time.Time { return start.Add(time.Duration(elapsed.Load())) }})
		position := r.delayed("a", time.Minute)

		o := options("c", nil)
		o.Routes = []consumer.Route{consumer.Do("Placed", func(context.Context, consumer.Event[string]) error { return nil })}
		o.Failpoint = func(point string) error {
			if point == "consumer.after-handler" {
				elapsed.Store(int64(time.Hour))
			}
			return nil
		}
		r.run(down{}, o)
		r.eventually("1", `SELECT count(*) FROM outlog_inbox WHERE position = ?`, position)
	})
}
