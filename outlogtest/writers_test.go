package outlogtest_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"runtime"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/event"
	"outlog/internal/dev/testkit"
	"outlog/node"
	"outlog/outbox"
	"outlog/outlogtest"
	"outlog/store"
)

const shopSchema = `CREATE TABLE orders (id TEXT PRIMARY KEY); CREATE TABLE invoices (id TEXT)`

var (
	lineOrdered = event.Define[int]("order", "LineOrdered")
	errDeclined = errors.New("the payment was declined")
)

// pendingOrder collects its events in memory, and forgets them once they are appended.
type pendingOrder struct {
	id     string
	events []outbox.Event
}

func (o *pendingOrder) save(ctx context.Context, n *outlogtest.Node, tx outbox.Execer) error {
	if _, err := tx.ExecContext(ctx, `INSERT INTO orders VALUES (?)`, o.id); err != nil {
		return err
	}
	_, err := n.Append(ctx, tx, o.events...)
	o.events = nil
	return err
}

// randomClient places orders in every way, and with every kind of failure.
type randomClient struct {
	t         *testing.T
	node      *outlogtest.Node
	pool      *sql.DB
	random    *rand.Rand
	mayAbort  bool     // some callbacks roll back their whole transaction
	confirmed []string // the orders whose call has returned nil
	lines     []string // the same, once for each event
}

func (c *randomClient) placeOrder(id string) {
	order := &pendingOrder{id: id}
	lineCount := 1 + c.random.IntN(3)
	for line := range lineCount {
		order.events = append(order.events, lineOrdered.Event(id, line))
	}

	ctx := c.t.Context()
	if c.random.IntN(8) == 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, time.Duration(c.random.IntN(2000))*time.Microsecond)
		defer cancel()
	}

	write := c.writeThroughUpdate
	if c.random.IntN(5) == 0 {
		write = c.writeThroughPool
	}
	mustFail := c.random.IntN(4) == 0
	err := write(ctx, order, mustFail)

	switch {
	case mustFail:
		assert.Error(c.t, err)
	case err == nil:
		c.confirmed = append(c.confirmed, id)
		c.lines = append(c.lines, slices.Repeat([]string{id}, lineCount)...)
	case c.mayAbort && errors.Is(err, store.ErrTxAborted):
		// The first use of OR ROLLBACK may fail other callers too.
	default:
		assert.Error(c.t, ctx.Err(), "a call has failed before its deadline: %v", err)
	}
}

func (c *randomClient) writeThroughUpdate(ctx context.Context, order *pendingOrder, mustFail bool) error {
	failureKind := c.random.IntN(4)
	runs := 0
	callback := func(tx *store.Tx) error {
		runs++
		if err := order.save(ctx, c.node, tx); err != nil {
			return err
		}

		switch {
		case !mustFail:
			return nil
		case failureKind == 0:
			panic(errDeclined)
		case failureKind == 1:
			runtime.Goexit()
		case failureKind == 2 && c.mayAbort:
			_, _ = tx.ExecContext(ctx, `INSERT OR ROLLBACK INTO orders VALUES (?)`, order.id)
			return nil
		}
		return errDeclined
	}

	err := errDeclined // stays after a panic or Goexit
	var caller sync.WaitGroup
	caller.Go(func() {
		defer func() { _ = recover() }()
		err = c.node.Update(ctx, callback)
	})
	caller.Wait()

	assert.LessOrEqual(c.t, runs, 1)
	return err
}

func (c *randomClient) writeThroughPool(ctx context.Context, order *pendingOrder, mustFail bool) error {
	tx, err := c.pool.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback()

	if err := order.save(ctx, c.node, tx); err != nil {
		return err
	}
	if mustFail {
		return errDeclined
	}
	return tx.Commit()
}

// Each call that returns nil has exactly its row and its events, and the other calls have none.
func TestRandomWriters(t *testing.T) {
	testkit.OnlyInCI(t)
	const clientCount, failingEvery = 12, 25
	ordersPerClient := testkit.Sized(40, 300)

	bill := lineOrdered.Apply(func(ctx context.Context, tx *store.Tx, e consumer.Event[int]) error {
		_, err := tx.ExecContext(ctx, `INSERT INTO invoices VALUES (?)`, e.AggregateID)
		if e.Position%failingEvery == 0 && e.Attempt == 1 {
			return errors.New("the price is not known yet")
		}
		return err
	})

	for name, c := range map[string]struct {
		synchronous string
		mayAbort    bool
		shareSyncs  bool
	}{
		"FULL":                  {synchronous: "FULL"},
		"FULL with ShareSyncs":  {synchronous: "FULL", shareSyncs: true},
		"NORMAL":                {synchronous: "NORMAL"},
		"FULL with OR ROLLBACK": {synchronous: "FULL", mayAbort: true},
	} {
		t.Run(name, func(t *testing.T) {
			seed := testkit.Seed(t)
			n := outlogtest.New(t, outlogtest.Schema(shopSchema),
				outlogtest.With(node.Options{Synchronous: c.synchronous, ShareSyncs: c.shareSyncs, Logger: slog.New(slog.DiscardHandler)}),
				outlogtest.Handle(consumer.Options{Name: "billing", Start: consumer.Beginning, Routes: []consumer.Route{bill}}))
			pool := n.Store().OpenSQL()
			defer pool.Close()

			var clients []*randomClient
			var wg sync.WaitGroup
			for number := range uint64(clientCount) {
				client := &randomClient{t: t, node: n, pool: pool, random: rand.New(rand.NewPCG(seed, number)), mayAbort: c.mayAbort}
				clients = append(clients, client)
				wg.Go(func() {
					for i := range ordersPerClient {
						client.placeOrder(fmt.Sprintf("%02d-%03d", number, i))
					}
				})
			}
			wg.Wait()
			n.Drain(t.Context())

			var confirmed, lines []string
			for _, client := range clients {
				confirmed = append(confirmed, client.confirmed...)
				lines = append(lines, client.lines...)
			}
			require.Greater(t, len(confirmed), clientCount*ordersPerClient/2)
			require.Equal(t, confirmed, selectColumn(t, n, `SELECT id FROM orders ORDER BY 1`))
			require.Equal(t, lines, selectColumn(t, n, `SELECT aggregate_id FROM outbox ORDER BY 1`))
			require.Equal(t, lines, selectColumn(t, n, `SELECT id FROM invoices ORDER BY 1`))
		})
	}
}

func TestGoroutinesAppendInOneTransaction(t *testing.T) {
	const orders, parcels = 10, 20
	packed := event.Define[int]("parcel", "Packed")

	for _, kind := range []string{"Apply", "Do with the pool"} {
		t.Run(kind, func(t *testing.T) {
			n := outlogtest.New(t, outlogtest.With(node.Options{NoBroker: true}))
			pool := n.Store().OpenSQL()
			defer pool.Close()
			pack := func(ctx context.Context, tx outbox.Execer, order string) {
				var wg sync.WaitGroup
				for parcel := range parcels {
					wg.Go(func() {
						_, err := n.Append(ctx, tx, packed.Event(order, parcel))
						assert.NoError(t, err)
					})
				}
				wg.Wait()
			}

			route := lineOrdered.Apply(func(ctx context.Context, tx *store.Tx, e consumer.Event[int]) error {
				pack(ctx, tx, e.AggregateID)
				return nil
			})
			if kind != "Apply" {
				route = lineOrdered.Do(func(ctx context.Context, e consumer.Event[int]) error {
					tx, err := pool.BeginTx(ctx, nil)
					if err != nil {
						return err
					}
					pack(ctx, tx, e.AggregateID)
					return tx.Commit()
				})
			}
			require.NoError(t, n.Handle(consumer.Options{Name: "packing", Start: consumer.Beginning, Routes: []consumer.Route{route}}))

			for order := range orders {
				n.MustAppend(lineOrdered.Event(fmt.Sprint(order), 1))
			}
			n.Drain(t.Context())

			require.Len(t, selectColumn(t, n, `SELECT event_id FROM outbox WHERE type = 'Packed'`), orders*parcels)
		})
	}
}

func selectColumn(t *testing.T, n *outlogtest.Node, query string) []string {
	scan := func(rows *sql.Rows, value *string) error { return rows.Scan(value) }
	values, err := store.All(t.Context(), n.Store().Reader(), scan, query)
	require.NoError(t, err)
	return values
}

func TestWriteThroughReaderFailsOnlyItsEvent(t *testing.T) {
	for _, kind := range []string{"Apply", "Do"} {
		t.Run(kind, func(t *testing.T) {
			n := outlogtest.New(t, outlogtest.Schema(shopSchema))
			handle := func(ctx context.Context, e consumer.Event[int]) (err error) {
				if e.AggregateID == "free" {
					_, err = n.Store().Reader().ExecContext(ctx, `INSERT INTO invoices VALUES ('free')`)
				}
				return err
			}
			route := lineOrdered.Do(handle)
			if kind == "Apply" {
				route = lineOrdered.Apply(func(ctx context.Context, _ *store.Tx, e consumer.Event[int]) error { return handle(ctx, e) })
			}
			require.NoError(t, n.Handle(consumer.Options{Name: "billing", Start: consumer.Beginning, Routes: []consumer.Route{route}}))

			free, paid := lineOrdered.Event("free", 1), lineOrdered.Event("paid", 1)
			n.MustAppend(free, paid)
			n.Drain(t.Context())

			n.Dead("billing", free)
			n.Applied("billing", paid)
		})
	}
}
