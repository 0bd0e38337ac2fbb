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
	"slices"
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
const phases = 3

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

	var failures atomic.Int64
	maybeFail := randomFailures(d.seed)
	failAndCount := func(eventType, id string, attempt int) error {
		err := maybeFail(eventType, id, attempt)
		if err != nil {
			failures.Add(1)
		}
		return err
	}

	rng := rand.New(rand.NewPCG(d.seed, 0))
	for phase := range phases {
		saga := Saga{InjectFailure: failAndCount}
		err := d.withNode(ctx, dir, &saga, func() error { return d.runPhase(ctx, saga, rng, phase, out, &failures) })
		if err != nil {
			return err
		}
	}
	return nil
}

// withNode starts a node for the saga, calls fn, and then stops the node.
func (d demo) withNode(ctx context.Context, dir string, saga *Saga, fn func() error) (err error) {
	// Handlers fail on purpose here, and each failed attempt would be a warning.
	errorsOnly := slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelError}))
	saga.Node, err = node.Open(ctx, node.Options{
		Dir:        dir,
		Migrations: migrations(allServices...),
		Logger:     errorsOnly,
	})
	if err != nil {
		return err
	}

	saga.Store().Register(checks...)
	if err := saga.Handle(allServices...); err != nil {
		return errors.Join(err, saga.Close())
	}

	runCtx, stop := context.WithCancel(ctx)
	runResult := make(chan error, 1)
	go func() { runResult <- saga.Run(runCtx) }()

	err = fn()
	stop()
	return errors.Join(err, <-runResult, saga.Close())
}

// runPhase places one phase's share of the orders. The first phase also seeds the database, and the
// last one waits for all sagas and prints the report.
func (d demo) runPhase(
	ctx context.Context, saga Saga, rng *rand.Rand, phase int, out io.Writer, failures *atomic.Int64,
) error {
	if phase == 0 {
		if err := saga.seedDatabase(ctx, d.orders, allServices...); err != nil {
			return err
		}
	}

	first, limit := d.orders*phase/phases, d.orders*(phase+1)/phases
	for i := first; i < limit; i++ {
		if err := saga.Place(ctx, fmt.Sprintf("order-%03d", i), randomOrder(rng)); err != nil {
			return err
		}
	}
	if phase < phases-1 {
		return nil
	}

	if err := saga.Drain(ctx); err != nil {
		return err
	}
	fmt.Fprintf(out, "%4d attempts failed, each undone whole\n%4d restarts in the middle of it\n",
		failures.Load(), phases-1)
	return saga.report(ctx, out)
}

var (
	skus      = []string{"tea", "milk", "coffee", "sugar"}
	customers = []string{"ada", "bob", "cem", "dee", "eve"}
)

// seedDatabase creates the stock and the customers' accounts of these services, unless they exist.
// The amounts are enough for most of the given number of orders, so that some orders are refused.
func (s Saga) seedDatabase(ctx context.Context, orders int, services ...string) error {
	if slices.Contains(services, "stock") {
		if err := s.seedTable(ctx, "stock", skus, orders*2/5); err != nil {
			return err
		}
	}
	if slices.Contains(services, "payments") {
		return s.seedTable(ctx, "accounts", customers, orders*150)
	}
	return nil
}

func (s Saga) seedTable(ctx context.Context, table string, keys []string, amount int) error {
	return s.Update(ctx, func(tx *store.Tx) error {
		for _, key := range keys {
			if _, err := tx.ExecContext(ctx, `INSERT INTO `+table+` VALUES (?1, ?2, ?2) ON CONFLICT DO NOTHING`, key, amount); err != nil {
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

var errInjected = errors.New("injected failure")

// randomFailures returns a Saga.InjectFailure that fails one attempt in four. It hashes its
// arguments, so the same seed fails the same attempts, in whichever order they run.
func randomFailures(seed uint64) func(eventType, orderID string, attempt int) error {
	return func(eventType, orderID string, attempt int) error {
		h := fnv.New64a()
		fmt.Fprint(h, eventType, " ", orderID, " ", attempt)
		if rand.New(rand.NewPCG(seed, h.Sum64())).IntN(4) == 0 {
			return errInjected
		}
		return nil
	}
}
