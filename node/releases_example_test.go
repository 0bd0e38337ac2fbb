package node_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"time"

	"outlog/consumer"
	"outlog/event"
	"outlog/node"
	"outlog/store"
)

// A release renames the consumer mail and the event OrderPlaced, while an event with the old name is unread.
func ExampleNode_Handle_renaming() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "outlog-example")
	check(err)
	defer os.RemoveAll(dir)
	n, err := node.Open(ctx, node.Options{Dir: dir, NoBroker: true})
	check(err)
	defer n.Close()
	orderPlaced, orderCreated := event.Define[int]("order", "OrderPlaced"), event.Define[int]("order", "OrderCreated")
	check(n.Update(ctx, func(tx *store.Tx) error {
		_, err := n.Append(ctx, tx, orderPlaced.Event("1", 1), orderCreated.Event("1", 2))
		return err
	}))
	send := func(_ context.Context, e consumer.Event[int]) error {
		fmt.Println(e.Type)
		return nil
	}

	routes := []consumer.Route{orderPlaced.Do(send), orderCreated.Do(send)}

	err = n.Handle(consumer.Options{Name: "email", Formerly: "mail", Start: consumer.Beginning, Routes: routes})
	check(err)
	check(n.Start(ctx))
	check(n.Drain(ctx))
	// Output:
	// OrderPlaced
	// OrderCreated
}

// serve runs a node and an HTTP server until ctx ends or one of them fails.
func serve(ctx context.Context, n *node.Node, server *http.Server) (err error) {
	ended := make(chan error, 2)
	go func() { ended <- n.Run(context.WithoutCancel(ctx)) }() // Close stops it
	go func() { ended <- server.ListenAndServe() }()
	select {
	case err = <-ended:
	case <-ctx.Done():
	}
	stopping, cancel := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second)
	defer cancel()
	err = errors.Join(err, server.Shutdown(stopping)) // the last requests may still append
	_ = n.Drain(stopping)                             // what is left waits for the next start
	return errors.Join(err, n.Close())
}

// The requests end first, then the backlog, and then the node.
func ExampleNode_Close() {
	dir, err := os.MkdirTemp("", "outlog-example")
	check(err)
	defer os.RemoveAll(dir)
	n, err := node.Open(context.Background(), node.Options{Dir: dir, NoBroker: true})
	check(err)
	ctx, signal := context.WithCancel(context.Background())
	signal()
	fmt.Println(serve(ctx, n, &http.Server{Addr: "127.0.0.1:0"}))
	// Output: <nil>
}
