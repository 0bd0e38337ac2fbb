package node_test

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/event"
	"outlog/internal/admin"
	"outlog/manage"
	"outlog/node"
	"outlog/outlogtest"
	"outlog/store"
)

func TestEndingsMoveWithTheirRoute(t *testing.T) {
	ended := event.Define[int]("rental", "Ended")
	started := event.Define[int]("rental", "Started").Do(func(context.Context, consumer.Event[int]) error { return nil })
	book := func(ctx context.Context, tx *store.Tx, _ consumer.Event[int]) error {
		_, err := tx.ExecContext(ctx, `INSERT INTO ledger DEFAULT VALUES`)
		return err
	}

	// move runs one event at the consumer "office", and then moves its route to "payments".
	move := func(t *testing.T, route consumer.Route) *outlogtest.Node {
		base := outlogtest.With(node.Options{NoBroker: true})
		n := outlogtest.New(t, base, outlogtest.Schema(`CREATE TABLE ledger (entry)`),
			outlogtest.Handle(consumer.Options{Name: "office", Start: consumer.Beginning, Routes: []consumer.Route{started, route}}))
		n.MustAppend(ended.Event("7", 500))
		n.Drain(t.Context())

		n.Deploy(t.Context(), base,
			outlogtest.Handle(consumer.Options{Name: "office", Start: consumer.Beginning, Routes: []consumer.Route{started}}),
			outlogtest.Handle(consumer.Options{Name: "payments", Formerly: "office", Start: consumer.Now, Routes: []consumer.Route{route}}))
		return n
	}

	t.Run("the heir refuses a resend before its own first Then", func(t *testing.T) {
		n := move(t, ended.Do(func(ctx context.Context, e consumer.Event[int]) error {
			return consumer.Then(ctx, func(ctx context.Context, tx *store.Tx) error { return book(ctx, tx, e) })
		}))

		eventID := column(t, n.Node, `SELECT event_id FROM outbox`)[0]
		_, err := admin.Resend(t.Context(), n.Store().Engine(), "payments", eventID, "")

		require.ErrorIs(t, err, admin.ErrResend)
	})

	t.Run("a dead letter that dies again at the heir causes no second reaction", func(t *testing.T) {
		decline := ended.Do(func(context.Context, consumer.Event[int]) error { return consumer.Permanent(errors.New("declined")) })
		n := move(t, decline.OnDead(ended.Apply(book)))

		retried, err := manage.RetryAll(t.Context(), n.Node, "payments")
		require.NoError(t, err)
		require.Equal(t, 1, retried)
		n.Drain(t.Context())

		require.Len(t, column(t, n.Node, `SELECT rowid FROM ledger`), 1)
	})
}
