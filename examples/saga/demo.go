package main

import (
	"context"
	"errors"
	"fmt"
	"hash/fnv"
	"io"
	"log/slog"
	"math/rand/v2"
	"os"
	"sync/atomic"
	"time"

	"outlog/node"
	"outlog/store"
)

// demo holds the settings of the demonstration.
type demo struct {
	seed   uint64
	orders int
}

// phases is how often the demo starts its node. Each phase except the last stops the node while
// sagas are still in progress.
const runs = 3

// run places the orders, injects every possible failure, and checks the result.
func (d demo) run(ctx context.Context, out io.Writer) (err error) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Minute)
	defer cancel()

	dir, err := os.MkdirTemp("", "outlog-saga")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	fmt.Fprintf(out, "saga: %d orders, --seed %d\n\n", d.orders, d.seed)

	var failed atomic.Int64
	trouble := randomTrouble(d.seed)
	failAndCount := func(eventType, id string, attempt int) error {
		err := trouble(eventType, id, attempt)
		if err != nil {
			failed.Add(1)
		}
		return err
	}

	rng := rand.New(rand.NewPCG(d.seed, 0))
	for i := range runs {
		s := Saga{Trouble: failAndCount}
		err := d.withNode(ctx, dir, &s, func() error { return d.part(ctx, s, rng, i, out, &failed) })
		if err != nil {
			return err
		}
	}
	return nil
}

// withNode starts a node for the saga, calls fn, and then stops the node.
func (d demo) withNode(ctx context.Context, dir string, s *Saga, fn func() error) (err error) {
	// Handlers fail on purpose here, and each failed attempt would be a warning.
	errorsOnly := slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelError}))
	s.Node, err = node.Open(ctx, node.Options{
		Dir:        dir,
		Migrations: []store.Migrations{migrations()},
		Logger:     errorsOnly,
	})
	if err != nil {
		return err
	}

	s.Store().Register(checks...)
	if err := s.Handle(); err != nil {
		return errors.Join(err, s.Close())
	}

	running, stop := context.WithCancel(ctx)
	ended := make(chan error, 1)
	go func() { ended <- s.Run(running) }()

	err = fn()
	stop()
	return errors.Join(err, <-ended, s.Close())
}

// runPhase places one phase's share of the orders. The first phase also seeds the database, and the
// last one waits for all sagas and prints the report.
func (d demo) part(
	ctx context.Context, s Saga, rng *rand.Rand, i int, out io.Writer, failed *atomic.Int64,
) error {
	if i == 0 {
		if err := s.begin(ctx, int64(d.orders)); err != nil {
			return err
		}
	}

	first, limit := d.orders*i/runs, d.orders*(i+1)/runs
	for k := first; k < limit; k++ {
		if err := s.Place(ctx, fmt.Sprintf("order-%03d", k), randomOrder(rng)); err != nil {
			return err
		}
	}
	if i < runs-1 {
		return nil
	}

	if err := s.Drain(ctx); err != nil {
		return err
	}
	fmt.Fprintf(out, "%4d attempts failed, each undone whole\n%4d restarts in the middle of it\n",
		failed.Load(), runs-1)
	return s.report(ctx, out)
}

var (
	skus      = []string{"tea", "milk", "coffee", "sugar"}
	customers = []string{"ada", "bob", "cem", "dee", "eve"}
)

// seedDatabase creates the stock and the customers' accounts. The amounts are enough for most of the
// given number of orders, so that some orders are refused.
func (s Saga) begin(ctx context.Context, orders int64) error {
	return s.Update(ctx, func(tx *store.Tx) error {
		for _, sku := range skus {
			if _, err := tx.ExecContext(ctx, `INSERT INTO stock VALUES (?1, ?2, ?2)`, sku, orders*2/5); err != nil {
				return err
			}
		}

		for _, c := range customers {
			if _, err := tx.ExecContext(ctx, `INSERT INTO accounts VALUES (?1, ?2, ?2)`, c, orders*150); err != nil {
				return err
			}
		}
		return nil
	})
}

// randomOrder returns a random order. One in ten has no address, so that shipping refuses it.
func randomOrder(rng *rand.Rand) Order {
	o := Order{
		CustomerID: customers[rng.IntN(len(customers))],
		SKU:        skus[rng.IntN(len(skus))],
		Qty:        1 + rng.Int64N(4),
		Cents:      1 + rng.Int64N(2000),
	}
	if rng.IntN(10) > 0 {
		o.Address = o.CustomerID + "'s house"
	}
	return o
}

var errTrouble = errors.New("injected failure")

// randomFailures returns a Saga.InjectFailure that fails one attempt in four. It hashes its
// arguments, so the same seed fails the same attempts, in whichever order they run.
func randomTrouble(seed uint64) func(eventType, orderID string, attempt int) error {
	return func(eventType, orderID string, attempt int) error {
		h := fnv.New64a()
		fmt.Fprint(h, eventType, " ", orderID, " ", attempt)
		if rand.New(rand.NewPCG(seed, h.Sum64())).IntN(4) == 0 {
			return errTrouble
		}
		return nil
	}
}
