package outlogtest_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"outlog/consumer"
	"outlog/event"
	"outlog/outbox"
	"outlog/outlogtest"
	"outlog/store"
)

// TestHandlerSupersedesWithinItsBatch cancels a saga's timeout in the batch that also has the event behind it.
func TestHandlerSupersedesWithinItsBatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		paid, tick := event.Define[int]("order", "Paid"), event.Define[int]("timer", "Tick")
		var n *outlogtest.Node
		cancelTimeout := func(ctx context.Context, tx *store.Tx, _ consumer.Event[int]) error {
			_, err := n.Append(ctx, tx, outbox.Event{
				AggregateType: "timer",
				AggregateID:   "1",
				Type:          "Cancelled",
				Data:          0,
				Supersedes:    true,
			})
			return err
		}
		ignore := func(context.Context, *store.Tx, consumer.Event[int]) error { return nil }
		n = outlogtest.New(t, withConsumer("saga", paid.Apply(cancelTimeout), tick.Apply(ignore)))

		timeout := tick.Event("1", 1)
		timeout.NotBefore = time.Now().Add(time.Minute)
		n.MustAppend(timeout, paid.Event("1", 0), tick.Event("1", 2))

		time.Sleep(2 * time.Minute)
		n.Applied("saga", paid.Event("1", 0), tick.Event("1", 2))
	})
}
