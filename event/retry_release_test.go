package event_test

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/event"
	"outlog/node"
	"outlog/outbox"
	"outlog/outlogtest"
	"outlog/store"
)

func TestRetryInAReleaseWithAnotherForm(t *testing.T) {
	ended := event.Define[int]("rental", "Ended")

	// release has a handler that appends an event, and then returns result.
	release := func(paid outbox.Event, result error) outlogtest.Option {
		return outlogtest.Setup(func(n *node.Node) error {
			charge := ended.Do(func(ctx context.Context, _ consumer.Event[int]) error {
				err := n.Update(ctx, func(tx *store.Tx) error {
					_, err := n.Append(ctx, tx, paid)
					return err
				})
				return errors.Join(err, result)
			})
			return n.Handle(consumer.Options{Name: "billing", Start: consumer.Beginning, Routes: []consumer.Route{charge}})
		})
	}
	input, first := ended.Event("7", 5), paid3.Event("7", paidV3{1, 500})
	retryWith := func(t *testing.T, second outbox.Event) *outlogtest.Node {
		n := outlogtest.New(t, with(nil), release(first, nil))
		n.CrashAt(outlogtest.AfterCommit, 2)
		n.MustAppend(input)
		n.Deploy(t.Context(), with(nil), release(second, nil))
		n.Drain(t.Context())
		return n
	}

	t.Run("a new field makes no second event", func(t *testing.T) {
		n := retryWith(t, paid4.Event("7", paidV4{1, 500, 30}))

		n.Appended(input, first)
		n.Applied("billing", input)
	})

	t.Run("the rollback of an upcaster is refused", func(t *testing.T) {
		n := retryWith(t, paid2.Event("7", paidV2{1, 50}))

		n.Appended(input, first)
		n.Dead("billing", input)
		var lastError string
		require.NoError(t, n.Store().Reader().QueryRow(`SELECT last_error FROM outlog_parked`).Scan(&lastError))
		require.Contains(t, lastError, "give the new event an ID")
		require.Contains(t, lastError, "consumer.Then")
	})
}
