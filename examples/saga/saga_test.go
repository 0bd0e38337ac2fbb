package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/node"
	"outlog/outbox"
	"outlog/outlogtest"
	"outlog/store"
)

// newSaga is a node with the services, in which trouble fails steps. Its end
// runs the checks.
func newSaga(t *testing.T, trouble func(eventType, orderID string, attempt int) error) (*outlogtest.Node, func() Saga) {
	n := outlogtest.New(t, outlogtest.With(node.Options{Migrations: []store.Migrations{migrations()}}), outlogtest.Setup(func(n *node.Node) error {
		n.Store().Register(checks...)
		return Saga{Node: n, InjectFailure: trouble}.Handle()
	}))
	return n, func() Saga { return Saga{Node: n.Node} } // of the node that is open now
}

// TestEverySagaEnds: whatever fails and wherever the node crashes, every order
// that was stored ends shipped or cancelled, and the checks hold all the way.
func TestEverySagaEnds(t *testing.T) {
	points := []outlogtest.Point{outlogtest.BeforeCommit, outlogtest.AfterCommit, outlogtest.BeforePublish,
		outlogtest.AfterPublish, outlogtest.BeforeCursor, outlogtest.AfterHandler, outlogtest.AfterApply}
	reasons := map[string]bool{}
	for seed := range uint64(3) {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
			defer cancel()
			n, saga := newSaga(t, randomFailures(seed))
			rng := rand.New(rand.NewPCG(seed, 1))
			require.NoError(t, saga().seedDatabase(ctx, 24))
			placed := 0
			for range 4 { // crashes
				point, nth := points[rng.IntN(len(points))], 1+rng.IntN(12)
				t.Logf("seed %d: crash at %s, the time %d", seed, point, nth)
				n.CrashAt(point, nth)
				for i := 0; ; i++ {
					err := saga().Place(ctx, fmt.Sprintf("order-%d", placed), randomOrder(rng))
					placed++
					if errors.Is(err, outlogtest.ErrCrashed) {
						break
					}
					require.NoError(t, err)
					if i > 3 { // it is slow to come: let the sagas go on
						short, cancel := context.WithTimeout(ctx, 10*time.Second)
						_ = n.Node.Drain(short) // or it comes meanwhile
						cancel()
					}
				}
				n.Reopen(ctx)
				verify(t, n)
			}
			n.Drain(ctx)
			open, err := saga().countOpenOrders(ctx)
			require.NoError(t, err)
			require.Zero(t, open, "orders are neither shipped nor cancelled")
			count(t, n, reasons)
		})
	}
	for _, reason := range []string{"shipped", "sold out", "not enough money", "no address", "gave up after 3 attempts"} {
		require.True(t, reasons[reason], "no saga ended by %q: %v", reason, reasons)
	}
}

// verify runs the checks while sagas are under way.
func verify(t *testing.T, n *outlogtest.Node) {
	results, err := n.Store().Verify(t.Context())
	require.NoError(t, err)
	for _, r := range results {
		require.True(t, r.OK, "%s: %s", r.Name, r.Detail)
	}
}

// count adds how the sagas ended.
func count(t *testing.T, n *outlogtest.Node, reasons map[string]bool) {
	var out strings.Builder
	require.NoError(t, Saga{Node: n.Node}.printOutcomes(t.Context(), &out))
	for line := range strings.Lines(out.String()) {
		_, end, _ := strings.Cut(strings.TrimSpace(line), " ")
		reasons[strings.TrimPrefix(end, "cancelled: ")] = true
	}
}

// TestCompensation: each refusal undoes the steps before it, last first.
func TestCompensation(t *testing.T) {
	for name, c := range map[string]struct {
		order Order
		want  []string
	}{
		"nothing is refused": {Order{CustomerID: "ada", Address: "home", SKU: "tea", Qty: 1, Cents: 1}, []string{OrderPlaced, StockReserved, PaymentTaken, OrderShipped}},
		"sold out":           {Order{CustomerID: "ada", Address: "home", SKU: "tea", Qty: 5, Cents: 1}, []string{OrderPlaced, StockRefused}},
		"not enough money":   {Order{CustomerID: "ada", Address: "home", SKU: "tea", Qty: 1, Cents: 1501}, []string{OrderPlaced, StockReserved, PaymentRefused, StockReleased}},
		"no address":         {Order{CustomerID: "ada", SKU: "tea", Qty: 1, Cents: 1}, []string{OrderPlaced, StockReserved, PaymentTaken, ShipmentRefused, PaymentRefunded, StockReleased}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n, saga := newSaga(t, nil)
			require.NoError(t, saga().seedDatabase(t.Context(), 10)) // 4 of each article, 1500 cents for each customer
			require.NoError(t, saga().Place(t.Context(), "1", c.order))
			n.Drain(t.Context())
			var want []outbox.Event
			for _, eventType := range c.want {
				want = append(want, outbox.Event{AggregateID: "1", Type: eventType})
			}
			n.Appended(want...)
			var out strings.Builder
			require.NoError(t, saga().printEventChain(t.Context(), &out, "1"))
			require.Len(t, strings.Split(strings.TrimSpace(out.String()), "\n"), len(c.want), out.String())
		})
	}
}

// TestChecksSeeHalfASaga: the program fails when an invariant is broken.
func TestChecksSeeHalfASaga(t *testing.T) {
	for name, c := range map[string]struct{ tamper, check string }{
		"shipped without payment":       {`DELETE FROM payments`, "each order has what its last event says"},
		"reserved for an unknown order": {`UPDATE reservations SET order_id = 'x'`, "each order has what its last event says"},
		"cancelled and shipped":         {`UPDATE orders SET state = 'cancelled'`, "each order has what its last event says"},
		"stock from nowhere":            {`UPDATE stock SET free = free + 1`, "stock and money are all there"},
		"money that went nowhere":       {`UPDATE accounts SET cents = cents - 1`, "stock and money are all there"},
		"event without a cause": {`INSERT INTO outbox_append (aggregate_type, aggregate_id, type, payload) VALUES ('order', '1', 'OrderShipped', '{}')`,
			"each event was caused by the one before it"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			ctx := t.Context()
			s := Saga{}
			require.NoError(t, demo{}.withNode(ctx, t.TempDir(), &s, func() error {
				require.NoError(t, s.seedDatabase(ctx, 10))
				require.NoError(t, s.Place(ctx, "1", Order{CustomerID: "ada", Address: "home", SKU: "tea", Qty: 1, Cents: 1}))
				require.NoError(t, s.Drain(ctx))
				require.NoError(t, s.Update(ctx, func(tx *store.Tx) error {
					_, err := tx.ExecContext(ctx, c.tamper)
					return err
				}))
				require.ErrorContains(t, s.report(ctx, io.Discard), c.check)
				return nil
			}))
		})
	}
}

// TestProgram runs what `go run ./examples/saga` runs.
func TestProgram(t *testing.T) {
	t.Parallel()
	var out strings.Builder
	require.NoError(t, demo{seed: 7, orders: 30}.run(t.Context(), &out))
	require.Contains(t, out.String(), "caused by")
	require.Contains(t, out.String(), "Every saga has ended")
	require.NoError(t, demo{seed: 7, orders: 1}.run(t.Context(), io.Discard), "there is nothing to show of one kind of end")
}
