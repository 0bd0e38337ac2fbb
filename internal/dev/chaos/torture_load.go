package chaos

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// orderRecord is an order together with every response about it, for the audit.
type orderRecord struct {
	order
	placed    []receipt // It has two entries if the order was sent twice with the same key.
	cancelled []receipt
}

// receipt is a response together with the time at which it arrived.
type receipt struct {
	response
	at time.Time
}

// tortureLoad places orders until it is told to stop.
type tortureLoad struct {
	*client
	seed     uint64
	next     atomic.Int64
	accepted atomic.Int64

	mu      sync.Mutex
	records []*orderRecord
}

const (
	// thinkTime is how long a client waits between two orders. The resulting 500 orders per second
	// leave the machine enough capacity to recover at full speed.
	thinkTime = 30 * time.Millisecond

	// One in duplicateOneIn orders is sent a second time, with the same idempotency key.
	duplicateOneIn = 8
)

// run places orders until stop is closed, and then finishes the orders in flight.
func (l *tortureLoad) run(ctx context.Context, stop <-chan struct{}) error {
	return l.runConcurrently(ctx, clientCount, func(ctx context.Context) error { return l.runClient(ctx, stop) })
}

// runClient keeps placing random orders, and records them for the audit, until stop is closed.
func (l *tortureLoad) runClient(ctx context.Context, stop <-chan struct{}) error {
	for {
		select {
		case <-stop:
			return nil
		case <-ctx.Done():
			return nil
		case <-time.After(thinkTime):
		}

		i := int(l.next.Add(1) - 1)
		r := &orderRecord{order: newOrder(l.seed, i)}
		l.mu.Lock()
		l.records = append(l.records, r)
		l.mu.Unlock()

		random := rand.New(rand.NewPCG(l.seed^1, uint64(i)))
		if err := l.placeAndCancel(ctx, r, random); err != nil {
			if ctx.Err() != nil {
				return nil
			}
			return fmt.Errorf("order %d: %w", i, err)
		}
	}
}

// placeAndCancel places an order once or twice, and cancels it if the order says so. It needs no
// lock, because no other goroutine writes this record.
func (l *tortureLoad) placeAndCancel(ctx context.Context, record *orderRecord, random *rand.Rand) error {
	times := 1
	if random.IntN(duplicateOneIn) == 0 {
		times = 2
	}

	for range times {
		resp, err := l.place(ctx, &record.order)
		if err != nil {
			return err
		}
		record.placed = append(record.placed, receipt{resp, time.Now()})
		record.id = resp.OrderID
		l.accepted.Add(1)
	}

	if !record.shouldCancel {
		return nil
	}
	resp, err := l.cancelOrder(ctx, &record.order)
	if rejected, ok := errors.AsType[*rejectedError](err); ok && rejected.status == http.StatusNotFound {
		// A restore may have removed the order. The audit checks whether the order should exist.
		return nil
	}
	if err != nil {
		return err
	}
	record.cancelled = append(record.cancelled, receipt{resp, time.Now()})
	return nil
}

// restore describes a rollback of the database, either to a backup or by the loss of its WAL.
type restore struct {
	generation      int             // the generation of the last process before the rollback
	backupStartedAt time.Time       // when the latest backup began
	remaining       map[string]bool // the ids of the events that exist after the rollback
	atRisk          map[string]bool // the ids of events from before the backup that may be lost anyway
}

// expectation is the content that the directory must have in the end.
type expectation struct {
	orders     []order
	cancelled  int      // how many of the orders were cancelled
	rolledBack []string // the ids of accepted events that a restore has removed
	duplicates int      // how many idempotency keys led to two different orders
}

// expected works out which orders and cancellations the audit must find in the database: all that
// the service confirmed to a client, except those that a restore has legitimately undone.
func (l *tortureLoad) expected(restores []restore) (want expectation) {
	rolledBack := map[string]bool{}
	// checkSurvives also records each event that does not survive.
	checkSurvives := func(r receipt) bool {
		if r.survives(restores) {
			return true
		}
		rolledBack[r.EventID] = true
		return false
	}

	for _, record := range l.records {
		var orderID, eventID string // They stay empty if a restore has undone the order.
		for _, placed := range record.placed {
			if !checkSurvives(placed) {
				continue
			}
			if orderID != "" && orderID != placed.OrderID {
				want.duplicates++
			}
			orderID, eventID = placed.OrderID, placed.EventID
		}

		isCancelled := false
		for _, cancelled := range record.cancelled {
			isCancelled = checkSurvives(cancelled) && cancelled.OrderID == orderID
		}
		if orderID == "" {
			continue
		}

		if isCancelled {
			want.cancelled++
		}

		// The audit expects a cancellation for each order with shouldCancel.
		o := record.order
		o.id, o.eventID = orderID, eventID
		o.shouldCancel = isCancelled
		want.orders = append(want.orders, o)
	}

	want.rolledBack = slices.Collect(maps.Keys(rolledBack))
	return want
}

// survives reports whether the audit must find the receipt's event. The event is only excused if a
// later restore removed it, and was allowed to: either the event was confirmed after the backup
// began, or it may have been in a WAL that was deleted (atRisk).
func (r receipt) survives(restores []restore) bool {
	for _, restore := range restores {
		// A generation counts the starts of the server.
		precedesRestore := r.generation <= restore.generation
		mayBeLost := !r.at.Before(restore.backupStartedAt) || restore.atRisk[r.EventID]
		if precedesRestore && mayBeLost && !restore.remaining[r.EventID] {
			return false
		}
	}
	return true
}
