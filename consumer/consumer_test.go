package consumer_test

import (
	"errors"
	"runtime"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/engine/wakeup"
)

func TestAppliesInOrderWithoutStream(t *testing.T) {
	f := newFixture(t)
	last := f.appendPlaced("a", "b", "a", "a", "b")

	c, _ := f.run(unavailableSource{}, recordingOptions("c"))
	require.NoError(t, f.waitApplied(c, last))
	require.Equal(t, "a1 b1 a2 a3 b2", f.effects("c"))

	last = f.appendPlaced("b") // while the consumer runs
	require.NoError(t, f.waitApplied(c, last))
	require.Equal(t, "a1 b1 a2 a3 b2 b3", f.effects("c"))
}

func TestRedeliveryIsNotASecondEffect(t *testing.T) {
	f := newFixture(t)
	f.appendPlaced("a", "b")
	src := newFakeSource()
	c, stop := f.run(src, recordingOptions("c"))

	for range 3 {
		send(t, src.deliveries, []wakeup.Delivery{src.delivery(f, 1, 1), src.delivery(f, 1, 1), src.delivery(f, 2, 2)})
	}
	require.NoError(t, f.waitApplied(c, 2))
	stop()

	// The same with the cursor lost, as after a reset that kept the inbox.
	f.exec(`UPDATE outlog_consumers SET position = 0`)
	c, stop = f.run(newFakeSource(), recordingOptions("c"))
	require.NoError(t, f.waitApplied(c, 2))
	stop()

	require.Equal(t, "a1 b1", f.effects("c"))
	require.Zero(t, c.Status().Engine.Strays)
}

// TestParkedAggregateWaitsInOrder: while a's first event fails, a's later events
// wait for it, and other aggregates do not.
func TestParkedAggregateWaitsInOrder(t *testing.T) {
	for name, fail := range map[string]func() error{
		"error": func() error { return errors.New("not yet") },
		"panic": func() error { panic("not yet") },
		"goexit": func() error {
			runtime.Goexit()
			return nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.appendPlaced("a", "b", "a", "b", "a")
			var repaired atomic.Bool
			opts := applyOptions("c", recordThen("c", func(e placedEvent) error {
				if e.AggregateID == "a" && e.AggregateVersion == 1 && !repaired.Load() {
					return fail()
				}
				return nil
			}))
			opts.MaxAttempts = 1000

			c, _ := f.run(unavailableSource{}, opts)
			require.NoError(t, f.waitApplied(c, 4))
			require.ErrorIs(t, f.waitApplied(c, 5), consumer.ErrParked)
			require.Equal(t, "b1 b2", f.effects("c"), "a failed handler leaves no effect")
			f.waitForCount(0, `outlog_inbox WHERE position IN (1, 3, 5)`)
			f.waitForValue("1:retrying 3:blocked 5:blocked",
				`SELECT group_concat(position || ':' || state, ' ' ORDER BY position) FROM outlog_parked`)
			f.waitForValue("1",
				`SELECT attempts >= 3 AND last_error LIKE '%not yet%' OR last_error LIKE '%Goexit%' FROM outlog_parked WHERE position = 1`)

			last := f.appendPlaced("a", "b")
			require.NoError(t, f.waitApplied(c, last))

			repaired.Store(true)
			f.waitForCount(0, `outlog_parked`)
			require.Equal(t, "b1 b2 b3 a1 a2 a3 a4", f.effects("c"))
		})
	}
}

// TestTwoInstancesApplyOnce runs two instances of one consumer on one log.
func TestTwoInstancesApplyOnce(t *testing.T) {
	f := newFixture(t)
	opts := recordingOptions("c")
	opts.BatchRows = 3
	c1, stop1 := f.run(unavailableSource{}, opts)
	c2, stop2 := f.run(unavailableSource{}, opts)

	const rounds, events = 50, 50 * 3
	var last int64
	for range rounds {
		last = f.appendPlaced("a", "b", "c")
	}
	require.NoError(t, f.waitApplied(c1, last))
	require.NoError(t, f.waitApplied(c2, last))
	stop1()
	stop2()

	f.waitForCount(events, `effects`)
	require.EqualValues(t, events, f.queryInt(`SELECT count(DISTINCT event_id) FROM effects`))
}

// TestTwoConsumersEachGetAll: dedup is per consumer.
func TestTwoConsumersEachGetAll(t *testing.T) {
	f := newFixture(t)
	last := f.appendPlaced("a", "b")

	c1, stop1 := f.run(unavailableSource{}, recordingOptions("c1"))
	c2, stop2 := f.run(unavailableSource{}, recordingOptions("c2"))
	require.NoError(t, f.waitApplied(c1, last))
	require.NoError(t, f.waitApplied(c2, last))
	stop1()
	stop2()

	require.Equal(t, "a1 b1", f.effects("c1"))
	require.Equal(t, "a1 b1", f.effects("c2"))
}

func TestTypesWithoutARouteAreSkipped(t *testing.T) {
	f := newFixture(t)
	f.exec(`INSERT INTO outbox_append (aggregate_type, aggregate_id, type, payload)
		VALUES ('order', 'a', 'Unknown', '"x"')`)

	c, _ := f.run(unavailableSource{}, recordingOptions("c"))
	require.NoError(t, f.waitApplied(c, 1))

	f.waitForCount(0, `outlog_inbox`)
	require.Zero(t, f.count(`outlog_parked`))
}
