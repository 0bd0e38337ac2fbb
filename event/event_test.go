package event_test

import (
	"context"
	"fmt"
	"log"
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/event"
	"outlog/node"
	"outlog/outbox"
	"outlog/store"
)

type opened struct{ Owner string }

var accountOpened = event.Define[opened]("account", "AccountOpened")

func TestEventHasTheDefinedTypes(t *testing.T) {
	data := opened{Owner: "Ada"}
	want := outbox.Event{AggregateType: "account", AggregateID: "7", Type: "AccountOpened", Data: data}

	require.Equal(t, want, accountOpened.Event("7", data))
}

func TestRoutesHaveTheDefinedType(t *testing.T) {
	apply := accountOpened.Apply(func(context.Context, *store.Tx, consumer.Event[opened]) error { return nil })
	do := accountOpened.Do(func(context.Context, consumer.Event[opened]) error { return nil })

	require.Equal(t, accountOpened.Name(), apply.Type())
	require.Equal(t, accountOpened.Name(), do.Type())
}

func Example() {
	dir, err := os.MkdirTemp("", "event")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)
	ctx := context.Background()
	n, err := node.Open(ctx, node.Options{Dir: dir, NoBroker: true})
	if err != nil {
		log.Fatal(err)
	}
	defer n.Close()
	greet := func(_ context.Context, e consumer.Event[opened]) error {
		fmt.Println("welcome,", e.Data.Owner)
		return nil
	}
	if err := n.Handle(consumer.Options{Name: "greeter", Start: consumer.Beginning, Routes: []consumer.Route{accountOpened.Do(greet)}}); err != nil {
		log.Fatal(err)
	}
	go func() { _ = n.Run(ctx) }()
	var appended []outbox.Appended
	err = n.Update(ctx, func(tx *store.Tx) (err error) {
		appended, err = n.Append(ctx, tx, accountOpened.Event("7", opened{Owner: "Ada"}))
		return err
	})
	if err != nil {
		log.Fatal(err)
	}
	if err := n.WaitApplied(ctx, "greeter", appended[0].Position); err != nil {
		log.Fatal(err)
	}
	// Output: welcome, Ada
}
