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

type failureInjector = func(eventType, orderID string, attempt int) error

// newSaga returns a node with the services, whose cleanup runs the checks. injectFailure may be nil.
// The returned function gives the Saga of the node that is open at that time.
func newSaga(t *testing.T, injectFailure failureInjector) (*outlogtest.Node, func() Saga) {
	setup := func(n *node.Node) error {
		n.Store().Register(checks...)
		return Saga{Node: n, InjectFailure: injectFailure}.Handle(allServices...)
	}
	options := node.Options{Migrations: migrations(allServices...)}
	n := outlogtest.New(t, outlogtest.With(options), outlogtest.Setup(setup), outlogtest.RepeatHandlers())
	return n, func() Saga { return Saga{Node: n.Node} }
}

// TestEverySagaEnds: whatever fails and wherever the node crashes, every order
// that was stored ends shipped or cancelled, and the checks hold all the way.
func TestEverySagaEnds(t *testing.T) {
	points := []outlogtest.Point{outlogtest.BeforeCommit, outlogtest.AfterCommit, outlogtest.BeforePublish,
		outlogtest.AfterPublish, outlogtest.BeforeCursor, outlogtest.AfterHandler, outlogtest.AfterApply}
	wantReasons := []string{"shipped", "sold out", "not enough money", "no address", "gave up after 3 attempts"}
	reasons := map[string]bool{}

	// The number of orders depends on when the node crashes, so some ways to end may need further seeds.
	const minSeeds, maxSeeds = 3, 30
	for seed := range uint64(maxSeeds) {
		if seed >= minSeeds && len(reasons) >= len(wantReasons) {
			break
		}
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
			defer cancel()
			n, saga := newSaga(t, randomFailures(seed))
			rng := rand.New(rand.NewPCG(seed, 1))
			require.NoError(t, saga().seedDatabase(ctx, 24, allServices...))

			placed := 0
			const crashes = 4
			for range crashes {
				point, nth := points[rng.IntN(len(points))], 1+rng.IntN(12)
				t.Logf("seed %d: crash at %s, hit %d", seed, point, nth)
				n.CrashAt(point, nth)
				for i := 0; ; i++ {
					err := saga().Place(ctx, fmt.Sprintf("order-%d", placed), randomOrder(rng))
					placed++
					if errors.Is(err, outlogtest.ErrCrashed) {
						break
					}
					require.NoError(t, err)
					if i > 3 { // The crash point may be in a later step of a saga.
						drainCtx, cancel := context.WithTimeout(ctx, 10*time.Second)
						_ = n.Node.Drain(drainCtx) // fails if the node crashes meanwhile
						cancel()
					}
				}

				n.Reopen(ctx)
				requireChecksPass(t, n)
			}

			n.Drain(ctx)
			open, err := saga().countOpenOrders(ctx)
			require.NoError(t, err)
			require.Zero(t, open, "orders are neither shipped nor cancelled")
			collectOutcomes(t, n, reasons)
		})
	}

	for _, reason := range wantReasons {
		require.True(t, reasons[reason], "no saga ended by %q: %v", reason, reasons)
	}
}

// requireChecksPass runs the checks while sagas are under way.
func requireChecksPass(t *testing.T, n *outlogtest.Node) {
	results, err := n.Store().Verify(t.Context())
	require.NoError(t, err)
	for _, result := range results {
		require.True(t, result.OK, "%s: %s", result.Name, result.Detail)
	}
}

// collectOutcomes adds to reasons each way in which a saga has ended.
func collectOutcomes(t *testing.T, n *outlogtest.Node, reasons map[string]bool) {
	var out strings.Builder
	require.NoError(t, Saga{Node: n.Node}.printOutcomes(t.Context(), &out))
	for line := range strings.Lines(out.String()) {
		_, end, _ := strings.Cut(strings.TrimSpace(line), " ")
		reasons[strings.TrimPrefix(end, "cancelled: ")] = true
	}
}

// TestCompensation: each refusal undoes the steps before it, last first.
func TestCompensation(t *testing.T) {
	for name, tc := range map[string]struct {
		order Order
		want  []string
	}{
		"nothing is refused": {
			order: Order{CustomerID: "ada", Address: "home", SKU: "tea", Qty: 1, Cents: 1},
			want:  []string{OrderPlaced, StockReserved, PaymentTaken, OrderShipped},
		},
		"sold out": {
			order: Order{CustomerID: "ada", Address: "home", SKU: "tea", Qty: 5, Cents: 1},
			want:  []string{OrderPlaced, StockRefused},
		},
		"not enough money": {
			order: Order{CustomerID: "ada", Address: "home", SKU: "tea", Qty: 1, Cents: 1501},
			want:  []string{OrderPlaced, StockReserved, PaymentRefused, StockReleased},
		},
		"no address": {
			order: Order{CustomerID: "ada", SKU: "tea", Qty: 1, Cents: 1},
			want:  []string{OrderPlaced, StockReserved, PaymentTaken, ShipmentRefused, PaymentRefunded, StockReleased},
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n, saga := newSaga(t, nil)
			require.NoError(t, saga().seedDatabase(t.Context(), 10, allServices...)) // 4 of each article, 1500 cents for each customer

			require.NoError(t, saga().Place(t.Context(), "1", tc.order))
			n.Drain(t.Context())

			want := []outbox.Event{{AggregateID: "1", Type: "DeadlinePassed"}}
			for _, eventType := range tc.want {
				want = append(want, outbox.Event{AggregateID: "1", Type: eventType})
			}
			n.Appended(want...)

			var out strings.Builder
			require.NoError(t, saga().printEventChain(t.Context(), &out, "1"))
			require.Len(t, strings.Split(strings.TrimSpace(out.String()), "\n"), len(tc.want), out.String())
		})
	}
}

// TestChecksSeeHalfASaga: the program fails when an invariant is broken.
func TestChecksSeeHalfASaga(t *testing.T) {
	for name, tc := range map[string]struct{ tamper, wantFailed string }{
		"shipped without payment": {
			tamper:     `DELETE FROM payments`,
			wantFailed: "each order has what its last event says",
		},
		"reserved for an unknown order": {
			tamper:     `UPDATE reservations SET order_id = 'x'`,
			wantFailed: "each order has what its last event says",
		},
		"cancelled and shipped": {
			tamper:     `UPDATE orders SET state = 'cancelled'`,
			wantFailed: "each order has what its last event says",
		},
		"stock from nowhere": {
			tamper:     `UPDATE stock SET free = free + 1`,
			wantFailed: "stock and money are all there",
		},
		"money that went nowhere": {
			tamper:     `UPDATE accounts SET cents = cents - 1`,
			wantFailed: "stock and money are all there",
		},
		"event without a cause": {
			tamper: `INSERT INTO outbox_append (aggregate_type, aggregate_id, type, payload)
				VALUES ('order', '1', 'OrderShipped', '{}')`,
			wantFailed: "each event was caused by the one before it",
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			ctx, cancel := context.WithTimeout(t.Context(), time.Hour) // Drain must not wait for the order's timer.
			defer cancel()
			s := Saga{}
			require.NoError(t, demo{}.withNode(ctx, t.TempDir(), &s, func() error {
				require.NoError(t, s.seedDatabase(ctx, 10, allServices...))
				require.NoError(t, s.Place(ctx, "1", Order{CustomerID: "ada", Address: "home", SKU: "tea", Qty: 1, Cents: 1}))
				require.NoError(t, s.Drain(ctx))

				require.NoError(t, s.Update(ctx, func(tx *store.Tx) error {
					_, err := tx.ExecContext(ctx, tc.tamper)
					return err
				}))

				require.ErrorContains(t, s.report(ctx, io.Discard), tc.wantFailed)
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
}

// With one order, the report lacks an example of one outcome.
func TestProgramWithOneOrder(t *testing.T) {
	t.Parallel()
	require.NoError(t, demo{seed: 7, orders: 1}.run(t.Context(), io.Discard))
}
