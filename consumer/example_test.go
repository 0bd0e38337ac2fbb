package consumer_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"time"

	"outlog/consumer"
	"outlog/node"
	"outlog/outbox"
	"outlog/store"
)

// newNode opens a node in a directory that ends with the example, runs it with
// one consumer, and appends an event.
func newNode(ctx context.Context, o consumer.Options) (n *node.Node, position int64, end func()) {
	limit := time.AfterFunc(2*time.Minute, func() { panic("the example does not end") })
	dir, err := os.MkdirTemp("", "outlog-example")
	must(err)
	n, err = node.Open(ctx, node.Options{Dir: dir})
	must(err)
	must(n.Update(ctx, func(tx *store.Tx) error {
		_, err := tx.ExecContext(ctx, `CREATE TABLE stock (sku TEXT PRIMARY KEY, reserved INTEGER)`)
		return err
	}))
	must(n.Handle(o))
	ctx, stop := context.WithCancel(ctx)
	ended := make(chan error, 1)
	go func() { ended <- n.Run(ctx) }()
	must(n.Update(ctx, func(tx *store.Tx) error {
		a, err := n.Append(ctx, tx, outbox.Event{AggregateType: "order", AggregateID: "17", Type: "OrderPlaced", Data: OrderPlaced{"tea", 2}})
		position = a[0].Position
		return err
	}))
	return n, position, func() {
		stop()
		must(errors.Join(<-ended, n.Close(), os.RemoveAll(dir)))
		limit.Stop()
	}
}

type OrderPlaced struct {
	SKU string
	Qty int
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// An effect in the database: it and the note that the event is applied are one
// transaction.
func ExampleApply() {
	ctx := context.Background()
	reserve := func(ctx context.Context, tx *store.Tx, e consumer.Event[OrderPlaced]) error {
		_, err := tx.ExecContext(ctx, `INSERT INTO stock VALUES (?1, ?2) ON CONFLICT DO UPDATE SET reserved = reserved + ?2`, e.Data.SKU, e.Data.Qty)
		return err
	}
	n, position, end := newNode(ctx, consumer.Options{Name: "stock", Start: consumer.Beginning,
		Routes: []consumer.Route{consumer.Apply("OrderPlaced", reserve)}})
	defer end()
	must(n.WaitApplied(ctx, "stock", position))
	var reserved int
	must(n.Store().Reader().QueryRowContext(ctx, `SELECT reserved FROM stock WHERE sku = 'tea'`).Scan(&reserved))
	fmt.Println(reserved, "reserved")
	// Output: 2 reserved
}

// An effect outside the database is at least once, so it takes the event's id
// along; an outage of the other side counts no attempt.
func ExampleDo() {
	ctx := context.Background()
	down := true
	send := func(_ context.Context, e consumer.Event[OrderPlaced]) error {
		if down {
			down = false
			return consumer.Outage(errors.New("the mail server does not answer"))
		}
		fmt.Printf("attempt %d: mail for order %s, key of %d letters\n", e.Attempt, e.AggregateID, len(e.ID))
		return nil
	}
	n, position, end := newNode(ctx, consumer.Options{Name: "mailer", Start: consumer.Beginning,
		Routes: []consumer.Route{consumer.Do("OrderPlaced", send)}})
	defer end()
	for errors.Is(n.WaitApplied(ctx, "mailer", position), consumer.ErrParked) { // while it is tried again
	}
	// Output: attempt 1: mail for order 17, key of 26 letters
}

// An error that a retry cannot fix makes the event dead at once. It then waits for a person.
func ExamplePermanent() {
	ctx := context.Background()
	refuse := func(_ context.Context, _ *store.Tx, e consumer.Event[OrderPlaced]) error {
		return consumer.Permanent(fmt.Errorf("unknown SKU %s", e.Data.SKU))
	}
	n, position, end := newNode(ctx, consumer.Options{Name: "stock", Start: consumer.Beginning,
		Routes: []consumer.Route{consumer.Apply("OrderPlaced", refuse)}})
	defer end()
	err := n.WaitApplied(ctx, "stock", position)
	fmt.Println(errors.Is(err, consumer.ErrParked))
	fmt.Println(err)
	// Output:
	// true
	// event is parked: position 1 is dead at consumer stock: unknown SKU tea
}
