package bench

import (
	"context"
	"errors"
	"sync"
	"time"

	"outlog/node"
)

// concurrentCallers is the number of goroutines that append at the same time.
const callers = 64

// benchAppend measures how fast concurrent callers commit orders, with synchronous = FULL.
func (b *Bench) append(ctx context.Context) error {
	n := b.size.appends
	outlog := appendVariant("outlog", n, func(ctx context.Context, nd *node.Node, seq int) error {
		_, err := place(ctx, nd, seq)
		return err
	})
	unchecked := side{"event without any check", "orders/s", func(ctx context.Context, dir string) (sample, error) {
		if err := dropChecks(dir); err != nil {
			return sample{}, err
		}
		return outlog.run(ctx, dir)
	}}
	orderOnly := appendVariant("order without event", n, func(ctx context.Context, nd *node.Node, seq int) error {
		return placeWith(ctx, nd, seq, keepNothing)
	})
	withRow := appendVariant("order with a bare row", n, func(ctx context.Context, nd *node.Node, seq int) error {
		return placeWith(ctx, nd, seq, keepRow)
	})

	byHand := side{"group commit by hand", "orders/s", func(_ context.Context, dir string) (sample, error) {
		return groupCommit(dir, n)
	}}
	alone := side{"one transaction each", "orders/s", func(_ context.Context, dir string) (sample, error) {
		return commitEach(dir, callers, max(1, n/4/callers), 0)
	}}

	all, err := b.compare(ctx, b.size.rounds, outlog, unchecked, orderOnly, withRow, byHand, alone)
	if err != nil {
		return err
	}
	b.found("append",
		all.rates(outlog),
		all.rates(byHand),
		all.rates(orderOnly),
		all.rates(alone),
		all.cpu(outlog, "per order"),
		all.ratio(outlog, byHand),
		all.ratio(outlog, alone),
		all.ratio(outlog, withRow),
		all.ratio(unchecked, withRow),
		all.ratio(outlog, orderOnly),
		all.ratio(withRow, orderOnly),
	)
	return nil
}

// appendVariant returns a variant that opens a node, and calls commitOrder n times from
// concurrent goroutines.
func appendVariant(name string, n int, commitOrder func(ctx context.Context, nd *node.Node, seq int) error) side {
	return side{name, "orders/s", func(ctx context.Context, dir string) (s sample, err error) {
		nd, err := openNode(ctx, dir, node.Options{})
		if err != nil {
			return s, err
		}

		s, err = timed(func() (int, error) {
			return n, each(callers, n, func(seq int) error { return commitOrder(ctx, nd, seq) })
		})
		return s, errors.Join(err, nd.Close())
	}}
}

// dropChecks creates a log whose triggers validate nothing, and only record each aggregate's
// version. That is the minimum for a log with unique ids and versions.
func dropChecks(dir string) error {
	db, err := openBare(dir, "FULL")
	if err != nil {
		return err
	}

	_, err = db.exec(`DROP TRIGGER outbox_before_insert; DROP TRIGGER outbox_after_insert;
		CREATE TRIGGER outbox_after_insert AFTER INSERT ON outbox BEGIN
			REPLACE INTO outlog_aggregates VALUES (NEW.aggregate_type, NEW.aggregate_id, NEW.aggregate_version, NEW.position);
		END`)
	return errors.Join(err, db.close())
}

// timeGroupCommit times n appends through a hand-written group commit, without outlog.
func groupCommit(dir string, n int) (s sample, err error) {
	db, err := openBare(dir, "FULL")
	if err != nil {
		return s, err
	}

	orders := make(chan *order, callers)
	var wg sync.WaitGroup
	wg.Go(func() { db.group(orders) })

	s, err = timed(func() (int, error) {
		return n, each(callers, n, func(i int) error {
			o := newBareOrder(i)
			orders <- o
			return <-o.done
		})
	})

	close(orders)
	wg.Wait()
	return s, errors.Join(err, db.close())
}

// timeSingleCommits times appends without outlog, with one transaction for each order. To
// simulate a slow disk, it holds the lock for syncDelay after each commit.
func commitEach(dir string, callers, perCaller int, slower time.Duration) (s sample, err error) {
	db, err := openBare(dir, "FULL")
	if err != nil {
		return s, err
	}

	n := callers * perCaller
	s, err = timed(func() (int, error) {
		return n, each(callers, n, func(i int) error {
			o := newBareOrder(i)
			db.Lock()
			defer db.Unlock()
			err := db.transaction(func() error { return db.write(o) })
			time.Sleep(slower)
			return err
		})
	})
	return s, errors.Join(err, db.close())
}
