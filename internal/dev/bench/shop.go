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
	"outlog/internal/base/retry"
	"outlog/node"
	"outlog/outbox"
	"outlog/store"
)

// The work is that of a small shop: an order is a row and an event, and two
// consumers write a row each for every event. All sides of a scenario write the
// same rows into the same tables.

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
	return store.Migrations{Table: "bench_migrations", FS: fstest.MapFS{"00001_shop.sql": &fstest.MapFile{Data: []byte(shopTables), Mode: fs.ModePerm}}}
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
	note          = "Please leave it with the neighbours on the ground floor, the bell does not work. Between nine and noon, or after six."
)

func newOrder(id string, seq int) orderPlaced {
	return orderPlaced{OrderID: id, Customer: fmt.Sprintf("customer-%d", seq%500), Seq: seq, TotalCents: int64(100 + seq%9900), Note: note}
}

func (o orderPlaced) payload() []byte {
	b, _ := json.Marshal(o) // strings and numbers
	return b
}

func (o orderPlaced) event() outbox.Event {
	return outbox.Event{AggregateType: aggregateType, AggregateID: o.OrderID, Version: 1, Type: eventType, Payload: o.payload()}
}

// openNode opens a node in dir that knows the shop's tables.
func openNode(ctx context.Context, dir string, o node.Options) (*node.Node, error) {
	o.Dir, o.Migrations = dir, []store.Migrations{shopMigrations()}
	o.Logger = slog.New(slog.DiscardHandler) // scenarios make dead events and hurried stops on purpose
	return node.Open(ctx, o)
}

// place commits one order with its event.
func place(ctx context.Context, n *node.Node, seq int) (position int64, err error) {
	err = placeWith(ctx, n, seq, func(tx *store.Tx, e outbox.Event) error {
		a, err := n.Append(ctx, tx, e)
		if err == nil {
			position = a[0].Position
		}
		return err
	})
	return position, err
}

// placeWith commits one order together with what also does with its event.
func placeWith(ctx context.Context, n *node.Node, seq int, also func(*store.Tx, outbox.Event) error) error {
	o := newOrder(n.Store().NewID(), seq)
	e := o.event()
	return n.Update(ctx, func(tx *store.Tx) error {
		if _, err := tx.ExecContext(ctx, insertOrder, o.OrderID, o.Customer, o.TotalCents, tx.Now().UnixMicro()); err != nil {
			return err
		}
		return also(tx, e)
	})
}

// keepNothing is for an order without an event.
func keepNothing(*store.Tx, outbox.Event) error { return nil }

// keepRow writes what an event has into a table without an index, a check or a
// trigger: no event can cost less.
func keepRow(tx *store.Tx, e outbox.Event) error {
	_, err := tx.ExecContext(context.Background(), insertRow, e.AggregateID, e.AggregateType, e.AggregateID, 1, 0,
		e.Type, 1, "application/json", e.Payload, "{}", tx.Now().UnixMicro())
	return err
}

// The two consumers.
const (
	reserver = "reserve"
	notifier = "notify"
)

func reserve(ctx context.Context, tx *store.Tx, e consumer.Event[orderPlaced]) error {
	_, err := tx.ExecContext(ctx, insertReserved, e.ID, e.Data.OrderID, e.Data.TotalCents%7+1)
	return err
}

func notify(ctx context.Context, tx *store.Tx, e consumer.Event[orderPlaced]) error {
	_, err := tx.ExecContext(ctx, insertNotified, e.ID, e.Data.OrderID, body(e.Data.Customer))
	return err
}

func body(customer string) string { return "Dear " + customer + ", your order was received." }

type handler func(context.Context, *store.Tx, consumer.Event[orderPlaced]) error

// consumerOf applies a handler to every order.
func consumerOf(name string, h handler) consumer.Options {
	return consumer.Options{Name: name, Start: consumer.Beginning, Routes: []consumer.Route{consumer.Apply(eventType, h)}}
}

// fill makes the database of dir with n events in its log.
func fill(ctx context.Context, dir string, n int) error {
	nd, err := openNode(ctx, dir, node.Options{Synchronous: "NORMAL"})
	if err != nil {
		return err
	}
	placed := func(id string, seq int) outbox.Event { return newOrder(id, seq).event() }
	return errors.Join(fillWith(ctx, nd, n, placed), nd.Close())
}

// fillWith appends the events of n orders, as fast as it can.
func fillWith(ctx context.Context, nd *node.Node, n int, placed func(id string, seq int) outbox.Event) error {
	const perCommit = 250 // more would be a slow callback on a slow machine
	for done := 0; done < n; done += perCommit {
		events := make([]outbox.Event, min(perCommit, n-done))
		for i := range events {
			events[i] = placed(nd.Store().NewID(), done+i)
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

// running runs a node while fn works, and stops and closes it.
func running(ctx context.Context, n *node.Node, fn func(ctx context.Context) error) error {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	var wg sync.WaitGroup
	var ran error
	wg.Go(func() {
		ran = n.Run(ctx)
		stop()
	})
	err := fn(ctx)
	stop()
	wg.Wait()
	return errors.Join(ran, err, n.Close())
}

// until polls: a wake-up would be part of what is measured.
func until(ctx context.Context, done func() bool) error {
	for !done() {
		if !retry.Sleep(ctx, 200*time.Microsecond) {
			return ctx.Err()
		}
	}
	return nil
}

// errOver ends the callers of each without an error.
var errOver = errors.New("over")

// each calls do with 1 to n from so many callers at once, until one returns
// errOver to each of them.
func each(callers, n int, do func(i int) error) error {
	var next atomic.Int64
	errs := make([]error, callers)
	var wg sync.WaitGroup
	for c := range callers {
		wg.Go(func() {
			for errs[c] == nil {
				i := int(next.Add(1))
				if i > n {
					return
				}
				errs[c] = do(i)
			}
			if errs[c] == errOver {
				errs[c] = nil
			}
		})
	}
	wg.Wait()
	return errors.Join(errs...)
}

// copyLog copies a data directory that is not in use.
func copyLog(from, to string) error { return os.CopyFS(to, os.DirFS(from)) }
