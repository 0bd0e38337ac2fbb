package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"time"

	"outlog/consumer"
	"outlog/node"
	"outlog/store"
)

// demo holds the settings of the demonstration.
type demo struct {
	sales int
	out   io.Writer
}

// run builds a read model of sales, and then rebuilds it in two ways while sales continue: by
// resetting its consumer, and by switching to a second version. It verifies the model each time.
func (d demo) run(ctx context.Context) (err error) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Minute)
	defer cancel()

	dir, err := os.MkdirTemp("", "outlog-projection")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()

	err = withNode(ctx, dir, Versions[:1], func(p *Projection) error {
		for sold := 0; sold < d.sales; sold += 100 {
			if _, err := p.sellWith(ctx, eventOfFirstRelease, randomSales(min(100, d.sales-sold))); err != nil {
				return err
			}
		}
		if err := d.drainAndVerify(ctx, p, "First build, from events in euros that are upcast to cents"); err != nil {
			return err
		}

		sold, err := sellDuring(ctx, p, func() error { return p.resetAndReplay(ctx, Versions[0]) })
		if err != nil {
			return err
		}
		return d.drainAndVerify(ctx, p, fmt.Sprintf("Reset and replay, during %d new sales", sold))
	})
	if err != nil {
		return err
	}

	// The next deployment adds the second version.
	return withNode(ctx, dir, Versions, func(p *Projection) error {
		var sold int
		reads, err := readDuring(ctx, p, func() (err error) {
			sold, err = sellDuring(ctx, p, func() error { return p.SwitchWhenReady(ctx, Versions[0], Versions[1]) })
			return err
		})
		if err != nil {
			return err
		}

		title := fmt.Sprintf("Shadow and switch, during %d new sales, none of which vanished in %d reads", sold, reads)
		return d.drainAndVerify(ctx, p, title)
	})
}

// withNode starts a node with these versions of the model, calls fn, and then stops the node.
func withNode(ctx context.Context, dir string, versions []Version, fn func(p *Projection) error) error {
	n, err := node.Open(ctx, node.Options{Dir: dir, Migrations: []store.Migrations{migrations()}})
	if err != nil {
		return err
	}

	p := &Projection{Node: n}
	if err := p.Handle(versions...); err != nil {
		return errors.Join(err, n.Close())
	}

	runCtx, stop := context.WithCancel(ctx)
	runResult := make(chan error, 1)
	go func() { runResult <- n.Run(runCtx) }()

	err = fn(p)
	stop()
	return errors.Join(err, <-runResult, n.Close())
}

// drainAndVerify waits until the node is idle, then runs all checks.
func (d demo) drainAndVerify(ctx context.Context, p *Projection, title string) error {
	if err := p.Drain(ctx); err != nil {
		return err
	}

	results, err := p.Store().Verify(ctx)
	if err != nil {
		return err
	}
	for _, r := range results {
		if !r.OK {
			return fmt.Errorf("%s: %s: %s", title, r.Name, r.Detail)
		}
	}

	totals, err := p.readModel(ctx)
	if err != nil {
		return err
	}
	_, err = fmt.Fprintf(d.out, "%s.\n  The model has %d sales over %d.%02d, which matches the sales.\n",
		title, totals.sales, totals.cents/100, totals.cents%100)
	return err
}

// resetAndReplay resets a version's consumer to the beginning of the log. It returns once the
// consumer has replayed all events that existed at the time of the reset.
func (p *Projection) resetAndReplay(ctx context.Context, v Version) error {
	var resetID, head int64
	err := p.Update(ctx, func(tx *store.Tx) (err error) {
		if err := tx.QueryRowContext(ctx, `SELECT coalesce(max(position), 0) FROM outbox`).Scan(&head); err != nil {
			return err
		}
		resetID, err = consumer.RequestReset(ctx, tx, v.Name, consumer.ResetRequest{To: "beginning"}, tx.Now())
		return err
	})
	if err != nil {
		return err
	}

	if err := consumer.AwaitReset(ctx, p.Store().Reader(), resetID); err != nil {
		return err
	}
	return p.WaitApplied(ctx, v.Name, head)
}

// repeatDuring calls fn, and repeats action in the background until fn has returned. It returns how
// often action succeeded.
func repeatDuring(fn, action func() error) (count int, err error) {
	stop, result := make(chan struct{}), make(chan error, 1)
	go func() {
		for {
			if err := action(); err != nil {
				result <- err
				return
			}
			count++

			select {
			case <-stop:
				result <- nil
				return
			default:
			}
		}
	}()

	err = fn()
	close(stop)
	err = errors.Join(err, <-result)
	return count, err
}

// sellDuring keeps recording single sales while fn runs, and returns their number.
func sellDuring(ctx context.Context, p *Projection, fn func() error) (sales int, err error) {
	return repeatDuring(fn, func() error {
		_, err := p.Sell(ctx, randomSales(1)...)
		return err
	})
}

// readDuring keeps reading the model while fn runs, and returns the number of reads. It fails if
// the model's totals ever decrease.
func readDuring(ctx context.Context, p *Projection, fn func() error) (reads int, err error) {
	previous, err := p.readModel(ctx)
	if err != nil {
		return 0, err
	}

	return repeatDuring(fn, func() error {
		totals, err := p.readModel(ctx)
		if err != nil {
			return err
		}
		if totals.sales < previous.sales || totals.cents < previous.cents {
			return fmt.Errorf("a reader saw %d sales, and then %d", previous.sales, totals.sales)
		}
		previous = totals
		return nil
	})
}

// randomSales returns sales at random times in the last thirty days.
func randomSales(count int) []Sold {
	sales := make([]Sold, count)
	for i := range sales {
		at := time.Now().Add(-time.Duration(rand.Int64N(int64(30 * 24 * time.Hour))))
		sales[i] = Sold{
			CustomerID: fmt.Sprintf("customer-%02d", rand.IntN(40)),
			Cents:      1 + rand.Int64N(10_000),
			At:         at.Truncate(time.Microsecond),
		}
	}
	return sales
}
