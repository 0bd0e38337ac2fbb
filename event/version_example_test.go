package event_test

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/event"
	"outlog/outlogtest"
)

type JoinedV1 struct{ Name string }
type JoinedV2 struct{ First, Last string }

var joinedV1 = event.Define[JoinedV1]("customer", "CustomerJoined")

var Joined = event.Upgrade(joinedV1, 2, func(old JoinedV1) (JoinedV2, error) {
	first, last, _ := strings.Cut(old.Name, " ")
	return JoinedV2{First: first, Last: last}, nil
})

func ExampleUpgrade() {
	type PaidV1 struct{ Euros int }
	type PaidV2 struct{ Cents int }

	paidV1 := event.Define[PaidV1]("invoice", "Paid")
	paid := event.Upgrade(paidV1, 2, func(old PaidV1) (PaidV2, error) { return PaidV2{Cents: 100 * old.Euros}, nil })

	fmt.Println(paid.Event("7", PaidV2{Cents: 990}).SchemaVersion)
	// Output: 2
}

func TestRollback(t *testing.T) {
	ctx, greeted := t.Context(), ""
	release := func(route consumer.Route) outlogtest.Option {
		return outlogtest.Handle(consumer.Options{Name: "mail", Start: consumer.Beginning, Routes: []consumer.Route{route}})
	}
	previous := release(joinedV1.Do(func(_ context.Context, e consumer.Event[JoinedV1]) error {
		greeted = e.Data.Name
		return nil
	}))
	next := release(Joined.Do(func(_ context.Context, e consumer.Event[JoinedV2]) error {
		greeted = e.Data.First
		return nil
	}))

	n := outlogtest.New(t, next)
	require.NoError(t, n.StopConsumer(ctx, "mail")) // It leaves the event unread.
	n.MustAppend(Joined.Event("7", JoinedV2{First: "Ada", Last: "Lovelace"}))

	n.Deploy(ctx, previous)
	n.Drain(ctx)
	n.Applied("mail") // nothing: the event waits

	n.Deploy(ctx, next)
	n.Drain(ctx)
	require.Equal(t, "Ada", greeted)
}
