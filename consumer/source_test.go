package consumer_test

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/engine/wakeup"
)

// TestDeliveryWakesAConsumer: it reads the log to its end long before Poll has passed, and
// acks what it has applied.
func TestDeliveryWakesAConsumer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		f.appendPlaced("a", "b", "c")
		src := newFakeSource()
		opts := recordingOptions("c")
		opts.Start = consumer.At(0)
		opts.Poll = time.Minute
		c, _ := f.run(src, opts)
		require.NoError(t, f.waitApplied(c, 3), "the first poll goes to the end of the log")
		synctest.Wait() // the first poll is over

		last := f.appendPlaced("d", "e")
		began := time.Now()
		send(t, src.deliveries, []wakeup.Delivery{src.delivery(f, 1, 4)})
		require.NoError(t, f.waitApplied(c, last))
		require.Zero(t, time.Since(began))
		synctest.Wait()
		require.Equal(t, int64(1), src.acked.Load())

		send(t, src.deliveries, []wakeup.Delivery{src.delivery(f, 2, 5)})
		synctest.Wait()
		require.Equal(t, int64(2), src.acked.Load(), "the delivery of an event that is already applied is acknowledged too")
	})
}

// TestStaleDeliveriesDoNotDelayThePoll: repeated deliveries of applied or foreign events do not
// delay the consumer's next read of the log.
func TestStaleDeliveriesDoNotDelayThePoll(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		f.appendPlaced("a")
		src := newFakeSource()
		c, _ := f.run(src, withPoll(recordingOptions("c"), time.Second))
		require.NoError(t, f.waitApplied(c, 1))
		synctest.Wait()

		last := f.appendPlaced("b")
		foreign := src.forgedDelivery(f, 1, 0, "")
		foreign.LogID = ""
		for range 10 {
			send(t, src.deliveries, []wakeup.Delivery{foreign, src.delivery(f, 2, 1)})
			time.Sleep(300 * time.Millisecond)
		}

		require.GreaterOrEqual(t, c.Status().Position, last)
	})
}

// TestStraysAreNeverApplied delivers what the log does not hold: a foreign
// message, another log's, a wrong ULID at a true position, a position above
// the log's head.
func TestStraysAreNeverApplied(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		src := newFakeSource()
		opts := recordingOptions("c")
		opts.Poll = time.Minute
		f.appendPlaced("z")
		c, stop := f.run(src, opts)
		require.NoError(t, f.waitApplied(c, 1))
		synctest.Wait() // the first poll is over

		f.appendPlaced("a")
		unknownID := strings.Repeat("0", 26)
		foreign := src.forgedDelivery(f, 1, 0, "")
		foreign.LogID = ""
		ofOtherLog := src.forgedDelivery(f, 2, 50, unknownID)
		ofOtherLog.LogID = "0123456789abcdef"

		send(t, src.deliveries, []wakeup.Delivery{
			foreign,
			ofOtherLog,
			src.forgedDelivery(f, 3, 2, unknownID),
			src.forgedDelivery(f, 4, 99, unknownID),
		})
		require.NoError(t, f.waitApplied(c, 2))
		require.Eventually(t, func() bool { return src.acked.Load() == 4 }, time.Minute, time.Millisecond)
		require.Equal(t, int64(4), c.Status().Engine.Strays)
		require.Equal(t, "z1 a1", f.effects("c"))

		last := f.appendPlaced("b") // an event that later gets the stray's position is not affected
		send(t, src.deliveries, []wakeup.Delivery{src.delivery(f, 5, last)})
		require.NoError(t, f.waitApplied(c, last))
		stop()
		require.Equal(t, "z1 a1 b1", f.effects("c"))
	})
}
