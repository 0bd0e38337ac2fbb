package mirror_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"path/filepath"

	"outlog/mirror"
	"outlog/node"
	"outlog/outbox"
	"outlog/store"
)

// This example copies a node's log into a second database. To mirror a node on another
// machine, set node.Options.Mirror instead.
func Example() {
	ctx, stop := context.WithCancel(context.Background())
	dir, err := os.MkdirTemp("", "outlog-example")
	check(err)
	defer os.RemoveAll(dir)
	original, err := node.Open(ctx, node.Options{Dir: dir})
	check(err)
	ended := make(chan error, 2)
	go func() { ended <- original.Run(ctx) }()
	check(original.Update(ctx, func(tx *store.Tx) error {
		_, err := original.Append(ctx, tx, outbox.Event{AggregateType: "order", AggregateID: "17", Type: "OrderPlaced", Data: "tea"})
		return err
	}))
	check(original.Drain(ctx)) // the event is now on the stream

	db, err := store.Open(ctx, store.Options{Path: filepath.Join(dir, "mirror.db")})
	check(err)
	copied, err := outbox.OpenMirror(ctx, db, original.Log().ID())
	check(err)
	tap := original.Broker().Tap()
	m, err := mirror.New(db, copied, tap, mirror.Options{Log: original.Log().ID()})
	check(err)
	imported, unsubscribe := db.Subscribe()
	defer unsubscribe()
	go func() { ended <- m.Run(ctx) }()

	<-imported
	events, err := copied.Read(ctx, 0, outbox.Page{})
	check(err)
	fmt.Println(events[0].Position, events[0].Type, string(events[0].Payload))

	stop()
	check(errors.Join(<-ended, <-ended))
	tap.Close()
	check(errors.Join(db.Close(), original.Close()))
	// Output: 1 OrderPlaced "tea"
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
