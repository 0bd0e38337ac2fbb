package relay_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"path/filepath"

	"outlog/broker"
	"outlog/outbox"
	"outlog/relay"
	"outlog/store"
)

// This example connects a log to a stream by hand. Package node does the same for you.
func Example() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "outlog-example")
	check(err)
	defer os.RemoveAll(dir)
	db, err := store.Open(ctx, store.Options{Path: filepath.Join(dir, "app.db")})
	check(err)
	events, err := outbox.Open(ctx, db)
	check(err)
	check(db.Update(ctx, func(tx *store.Tx) error {
		_, err := events.Append(ctx, tx,
			outbox.Event{AggregateType: "order", AggregateID: "17", Type: "OrderPlaced", Data: "tea"},
			outbox.Event{AggregateType: "order", AggregateID: "17", Type: "OrderPaid", Data: 450})
		return err
	}))

	b, err := broker.New(broker.Options{Dir: filepath.Join(dir, "jetstream"), LogID: events.ID()})
	check(err)
	brokerCtx, stopBroker := context.WithCancel(ctx)
	ended := make(chan error, 1)
	go func() { ended <- b.Run(brokerCtx) }()
	check(b.WaitUp(ctx))

	r, err := relay.New(db, events, b.Publisher(), relay.Options{Stream: b.StreamName()})
	check(err)
	relayCtx, stopRelay := context.WithCancel(ctx)
	stopRelay() // a relay that is stopped still publishes the rest of the log
	check(r.Run(relayCtx))

	check(b.Scan(ctx, func(_ uint64, m relay.Message) error {
		fmt.Println(m.Record.Position, m.Record.Type)
		return nil
	}))
	stopBroker()
	check(errors.Join(<-ended, db.Close()))
	// Output:
	// 1 OrderPlaced
	// 2 OrderPaid
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
