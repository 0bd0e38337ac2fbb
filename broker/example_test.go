package broker_test

import (
	"context"
	"fmt"
	"log"
	"os"

	"outlog/broker"
	"outlog/outbox"
	"outlog/relay"
)

// This example starts the embedded server, publishes an event as a relay would, and
// reads it back.
func Example() {
	ctx, stop := context.WithCancel(context.Background())
	dir, err := os.MkdirTemp("", "outlog-example")
	check(err)
	defer os.RemoveAll(dir)
	b, err := broker.New(broker.Options{Dir: dir, LogID: "shop"})
	check(err)
	ended := make(chan error, 1)
	go func() { ended <- b.Run(ctx) }()
	check(b.WaitUp(ctx))

	stream := b.Publisher()
	check(stream.Recreate(ctx, 1))
	_, err = stream.Append(ctx, 0, []relay.Message{{LogID: "shop", Record: outbox.Record{
		Position: 1, EventID: "01JZ0000000000000000000001", Type: "OrderPlaced",
		AggregateType: "order", AggregateID: "17", AggregateVersion: 1, Payload: []byte(`"tea"`),
	}}})
	check(err)

	m, err := stream.Get(ctx, 1)
	check(err)
	fmt.Println(b.StreamName(), m.Record.Type, string(m.Record.Payload))

	stop()
	check(<-ended)
	// Output: OUTLOG_shop OrderPlaced "tea"
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
