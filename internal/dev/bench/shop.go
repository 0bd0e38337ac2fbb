package bench

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"sync"
	"sync/atomic"
	"testing/fstest"
	"time"

	"outlog/consumer"
	"outlog/internal/base/laststart"
	"outlog/internal/base/retry"
	"outlog/node"
	"outlog/outbox"
	"outlog/store"
)

// The workload is a small shop. An order is one row and one event, and two consumers each write
// one row for every event. All variants of a scenario write the same rows into the same tables.

const shopTables = `-- +goose Up
CREATE TABLE bench_orders (
    id TEXT NOT NULL PRIMARY KEY,
    customer TEXT NOT NULL,
    total_cents INTEGER NOT NULL,
    created_at INTEGER NOT NULL
) STRICT, WITHOUT ROWID;
CREATE TABLE bench_rows (
    id INTEGER PRIMARY KEY,
    event_id TEXT, aggregate_type TEXT, aggregate_id TEXT, aggregate_version INTEGER, previous_position INTEGER,
    type TEXT, schema_version INTEGER, content_type TEXT, payload BLOB, headers TEXT, created_at INTEGER
);
CREATE TABLE bench_reserved (event_id TEXT NOT NULL PRIMARY KEY, order_id TEXT NOT NULL, qty INTEGER NOT NULL) STRICT, WITHOUT ROWID;
CREATE TABLE bench_notified (event_id TEXT NOT NULL PRIMARY KEY, order_id TEXT NOT NULL, body TEXT NOT NULL) STRICT, WITHOUT ROWID;
`

func shopMigrations() store.Migrations {
	return store.Migrations{
		Table: "bench_migrations",
		FS:    fstest.MapFS{"00001_shop.sql": &fstest.MapFile{Data: []byte(shopTables), Mode: fs.ModePerm}},
	}
}

const (
	insertOrder = `INSERT INTO bench_orders (id, customer, total_cents, created_at) VALUES (?, ?, ?, ?)`
	insertRow   = `INSERT INTO bench_rows (event_id, aggregate_type, aggregate_id, aggregate_version, previous_position,
	type, schema_version, content_type, payload, headers, created_at) VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)`
	insertReserved = `INSERT INTO bench_reserved (event_id, order_id, qty) VALUES (?, ?, ?)`
	insertNotified = `INSERT INTO bench_notified (event_id, order_id, body) VALUES (?, ?, ?)`
)

// orderPlaced is the event's payload, about 256 bytes of JSON.
type orderPlaced struct {
	OrderID    string `json:"order_id"`
	Customer   string `json:"customer"`
	Seq        int    `json:"seq"` // counts the orders of a run
	TotalCents int64  `json:"total_cents"`
	Note       string `json:"note"`
}

const (
	aggregateType = "order"
	eventType     = "OrderPlaced"
	orderNote     = "Please leave it with the neighbours on the ground floor, the bell does not work. " +
		"Between nine and noon, or after six."
)

func newOrder(id string, seq int) orderPlaced {
	return orderPlaced{
		OrderID:    id,
		Customer:   fmt.Sprintf("customer-%d", seq%500),
		Seq:        seq,
		TotalCents: int64(100 + seq%9900),
		Note:       orderNote,
	}
}

func (o orderPlaced) payload() []byte {
	b, _ := json.Marshal(o) // Encoding strings and integers cannot fail.
	return b
}

func (o orderPlaced) event() outbox.Event {
	return outbox.Event{
		AggregateType: aggregateType,
		AggregateID:   o.OrderID,
		Version:       1,
		Type:          eventType,
		Payload:       o.payload(),
	}
}

// openNode opens a node in dir, with the shop's tables.
func openNode(ctx context.Context, dir string, opts node.Options) (*node.Node, error) {
	opts.Dir = dir
	opts.Migrations = []store.Migrations{shopMigrations()}
	// Some scenarios cause dead events and abrupt stops on purpose, which should not be logged.
	opts.Logger = slog.New(slog.DiscardHandler)
	return node.Open(ctx, opts)
}

// placeOrder commits one order with its event.
func placeOrder(ctx context.Context, n *node.Node, seq int) (position int64, err error) {
	err = placeOrderWith(ctx, n, seq, func(tx *store.Tx, e outbox.Event) error {
		appended, err := n.Append(ctx, tx, e)
		if err != nil {
			return err
		}
		position = appended[0].Position
		return nil
	})
	return position, err
}

// placeOrderWith commits one order, and calls storeEvent for its event in the same transaction.
func placeOrderWith(ctx context.Context, n *node.Node, seq int, storeEvent func(*store.Tx, outbox.Event) error) error {
	o := newOrder(n.Store().NewID(), seq)
	e := o.event()
	return n.Update(ctx, func(tx *store.Tx) error {
		_, err := tx.ExecContext(ctx, insertOrder, o.OrderID, o.Customer, o.TotalCents, tx.Now().UnixMicro())
		if err != nil {
			return err
		}
		return storeEvent(tx, e)
	})
}

// skipEvent stores nothing, to measure an order without an event.
func skipEvent(*store.Tx, outbox.Event) error { return nil }

// storeAsPlainRow inserts an event into a table without indexes, checks or triggers. This is the
// lower bound for the cost of an event.
func storeAsPlainRow(tx *store.Tx, e outbox.Event) error {
	_, err := tx.ExecContext(context.Background(), insertRow, e.AggregateID, e.AggregateType, e.AggregateID, 1, 0,
		e.Type, 1, "application/json", e.Payload, "{}", tx.Now().UnixMicro())
	return err
}

// These are the names of the shop's consumers.
const (
	reserveConsumer = "reserve"
	notifyConsumer  = "notify"
)

func reserve(ctx context.Context, tx *store.Tx, e consumer.Event[orderPlaced]) error {
	_, err := tx.ExecContext(ctx, insertReserved, e.ID, e.Data.OrderID, e.Data.TotalCents%7+1)
	return err
}

func notify(ctx context.Context, tx *store.Tx, e consumer.Event[orderPlaced]) error {
	_, err := tx.ExecContext(ctx, insertNotified, e.ID, e.Data.OrderID, notificationText(e.Data.Customer))
	return err
}

func notificationText(customer string) string {
	return "Dear " + customer + ", your order was received."
}

type handler func(context.Context, *store.Tx, consumer.Event[orderPlaced]) error

// consumerOptions describes a consumer that applies handle to every order.
func consumerOptions(name string, handle handler) consumer.Options {
	return consumer.Options{
		Name:   name,
		Start:  consumer.Beginning,
		Routes: []consumer.Route{consumer.Apply(eventType, handle)},
	}
}

// fillLog appends n orders to the log in dir, and creates the log if necessary.
func fillLog(ctx context.Context, dir string, n int) error {
	nd, err := openNode(ctx, dir, node.Options{Synchronous: "NORMAL"})
	if err != nil {
		return err
	}
	newEvent := func(id string, seq int) outbox.Event { return newOrder(id, seq).event() }
	return errors.Join(appendEvents(ctx, nd, n, newEvent), nd.Close())
}

// appendEvents appends n events in large transactions.
func appendEvents(ctx context.Context, nd *node.Node, n int, newEvent func(id string, seq int) outbox.Event) error {
	const perCommit = 250 // On a slow machine, more would be reported as a slow callback.
	for done := 0; done < n; done += perCommit {
		events := make([]outbox.Event, min(perCommit, n-done))
		for i := range events {
			events[i] = newEvent(nd.Store().NewID(), done+i)
		}

		err := nd.Update(ctx, func(tx *store.Tx) error {
			_, err := nd.Append(ctx, tx, events...)
			return err
		})
		if err != nil {
			return err
		}
	}
	return ctx.Err()
}

// withRunningNode runs a node while fn works, and then stops and closes the node.
func withRunningNode(ctx context.Context, n *node.Node, fn func(ctx context.Context) error) error {
	ctx, stop := context.WithCancel(ctx)
	defer stop()

	var wg sync.WaitGroup
	var runErr error
	wg.Go(func() {
		runErr = n.Run(ctx)
		stop()
	})

	err := fn(ctx)
	stop()
	wg.Wait()
	return errors.Join(runErr, err, n.Close())
}

// pollUntil waits until done returns true. It polls, because a notification would add to the
// work that is measured.
func pollUntil(ctx context.Context, done func() bool) error {
	for !done() {
		if !retry.Sleep(ctx, 200*time.Microsecond) {
			return ctx.Err()
		}
	}
	return nil
}

// errStop ends a goroutine of runConcurrently without an error.
var errStop = errors.New("over")

// runConcurrently calls fn with the numbers from 1 to n, from the given number of goroutines. A
// goroutine stops at its first error, and the others continue.
func runConcurrently(goroutines, n int, fn func(i int) error) error {
	var next atomic.Int64
	errs := make([]error, goroutines)

	var wg sync.WaitGroup
	for g := range goroutines {
		wg.Go(func() {
			for errs[g] == nil {
				i := int(next.Add(1))
				if i > n {
					return
				}
				errs[g] = fn(i)
			}
			if errs[g] == errStop {
				errs[g] = nil
			}
		})
	}
	wg.Wait()
	return errors.Join(errs...)
}

// copyLog copies a data directory that is not in use. The copy forgets where it comes from, or it would be paused.
func copyLog(from, to string) error {
	if err := os.CopyFS(to, os.DirFS(from)); err != nil {
		return err
	}
	return os.RemoveAll(laststart.Path(node.DatabasePath(to)))
}
