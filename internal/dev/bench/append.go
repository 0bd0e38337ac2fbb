package bench

import (
	"context"
	"errors"
	"sync"
	"time"

	"outlog/node"
)

// concurrentCallers is the number of goroutines that append at the same time.
const concurrentCallers = 64

// benchAppend measures how fast concurrent callers commit orders, with synchronous = FULL. It
// compares outlog with variants that each omit a part of its work, and with two that use plain
// SQLite.
func (b *Bench) benchAppend(ctx context.Context) error {
	n := b.size.appends
	outlog := appendVariant("outlog", n, func(ctx context.Context, nd *node.Node, seq int) error {
		_, err := placeOrder(ctx, nd, seq)
		return err
	})
	unchecked := variant{"event without any check", "orders/s", func(ctx context.Context, dir string) (sample, error) {
		if err := createUncheckedLog(dir); err != nil {
			return sample{}, err
		}
		return outlog.run(ctx, dir)
	}}
	orderOnly := appendVariant("order without event", n, func(ctx context.Context, nd *node.Node, seq int) error {
		return placeOrderWith(ctx, nd, seq, skipEvent)
	})
	withRow := appendVariant("order with a bare row", n, func(ctx context.Context, nd *node.Node, seq int) error {
		return placeOrderWith(ctx, nd, seq, storeAsPlainRow)
	})

	byHand := variant{"group commit by hand", "orders/s", func(_ context.Context, dir string) (sample, error) {
		return timeGroupCommit(dir, n)
	}}
	singleCommits := variant{"one transaction each", "orders/s", func(_ context.Context, dir string) (sample, error) {
		const noSyncDelay = 0
		perCaller := max(1, n/4/concurrentCallers) // This slow variant places a quarter of the orders.
		return timeSingleCommits(dir, concurrentCallers, perCaller, noSyncDelay)
	}}

	results, err := b.compare(ctx, b.size.rounds, outlog, unchecked, orderOnly, withRow, byHand, singleCommits)
	if err != nil {
		return err
	}
	b.addFigures("append",
		results.rates(outlog),
		results.rates(byHand),
		results.rates(orderOnly),
		results.rates(singleCommits),
		results.cpu(outlog, "per order"),
		results.ratio(outlog, byHand),
		results.ratio(outlog, singleCommits),
		results.ratio(outlog, withRow),
		results.ratio(unchecked, withRow),
		results.ratio(outlog, orderOnly),
		results.ratio(withRow, orderOnly),
	)
	return nil
}

// appendVariant returns a variant that opens a node, and calls commitOrder n times from
// concurrent goroutines.
func appendVariant(name string, n int, commitOrder func(ctx context.Context, nd *node.Node, seq int) error) variant {
	return variant{name, "orders/s", func(ctx context.Context, dir string) (s sample, err error) {
		nd, err := openNode(ctx, dir, node.Options{})
		if err != nil {
			return s, err
		}

		s, err = timed(func() (int, error) {
			return n, runConcurrently(concurrentCallers, n, func(seq int) error { return commitOrder(ctx, nd, seq) })
		})
		return s, errors.Join(err, nd.Close())
	}}
}

// createUncheckedLog creates a log whose triggers validate nothing, and only record each aggregate's
// version. That is the minimum for a log with unique ids and versions.
func createUncheckedLog(dir string) error {
	db, err := openBareDB(dir, "FULL")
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
func timeGroupCommit(dir string, n int) (s sample, err error) {
	db, err := openBareDB(dir, "FULL")
	if err != nil {
		return s, err
	}

	orders := make(chan *pendingOrder, concurrentCallers)
	var wg sync.WaitGroup
	wg.Go(func() { db.commitGroups(orders) })

	s, err = timed(func() (int, error) {
		return n, runConcurrently(concurrentCallers, n, func(i int) error {
			o := newPendingOrder(i)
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
func timeSingleCommits(dir string, callers, perCaller int, syncDelay time.Duration) (s sample, err error) {
	db, err := openBareDB(dir, "FULL")
	if err != nil {
		return s, err
	}

	n := callers * perCaller
	s, err = timed(func() (int, error) {
		return n, runConcurrently(callers, n, func(i int) error {
			o := newPendingOrder(i)
			db.Lock()
			defer db.Unlock()
			err := db.transaction(func() error { return db.write(o) })
			time.Sleep(syncDelay)
			return err
		})
	})
	return s, errors.Join(err, db.close())
}
