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
type record struct {
	order
	placed    []receipt // It has two entries if the order was sent twice with the same key.
	cancelled []receipt
}

// receipt is a response together with the time at which it arrived.
type receipt struct {
	answer
	at time.Time
}

// tortureLoad places orders until it is told to stop.
type tortureLoad struct {
	*client
	seed     uint64
	next     atomic.Int64
	accepted atomic.Int64

	mu      sync.Mutex
	records []*record
}

const (
	// thinkTime is how long a client waits between two orders. The resulting 500 orders per second
	// leave the machine enough capacity to recover at full speed.
	thinking = 30 * time.Millisecond

	// One in duplicateOneIn orders is sent a second time, with the same idempotency key.
	again = 8
)

// run places orders until stop is closed, and then finishes the orders in flight.
func (l *tortureLoad) run(ctx context.Context, stop <-chan struct{}) error {
	return l.runConcurrently(ctx, clients, func(ctx context.Context) error { return l.placeAll(ctx, stop) })
}

func (l *tortureLoad) placeAll(ctx context.Context, stop <-chan struct{}) error {
	for {
		select {
		case <-stop:
			return nil
		case <-ctx.Done():
			return nil
		case <-time.After(thinking):
		}

		i := int(l.next.Add(1) - 1)
		r := &record{order: newOrder(l.seed, i)}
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
func (l *tortureLoad) placeAndCancel(ctx context.Context, r *record, random *rand.Rand) error {
	times := 1
	if random.IntN(again) == 0 {
		times = 2
	}

	for range times {
		a, err := l.place(ctx, &r.order)
		if err != nil {
			return err
		}
		r.placed = append(r.placed, receipt{a, time.Now()})
		r.id = a.OrderID
		l.accepted.Add(1)
	}

	if !r.cancel {
		return nil
	}
	a, err := l.cancelOrder(ctx, &r.order)
	if refused, ok := errors.AsType[*refusal](err); ok && refused.status == http.StatusNotFound {
		// A restore may have removed the order. The audit checks whether the order should exist.
		return nil
	}
	if err != nil {
		return err
	}
	r.cancelled = append(r.cancelled, receipt{a, time.Now()})
	return nil
}

// restore describes a rollback of the database, either to a backup or by the loss of its WAL.
type restore struct {
	run    int             // the generation of the last process before the rollback
	copied time.Time       // when the latest backup began
	holds  map[string]bool // the ids of the events that exist after the rollback
	had    map[string]bool // the ids of events from before the backup that may be lost anyway
}

// expectation is the content that the directory must have in the end.
type expectation struct {
	orders    []order
	cancelled int      // how many of the orders were cancelled
	gone      []string // the ids of accepted events that a restore has removed
	twice     int      // how many idempotency keys led to two different orders
}

// expected derives the expectation from the clients' responses and from the restores.
func (l *tortureLoad) expected(restores []restore) (e expectation) {
	gone := map[string]bool{}
	// checkSurvives also records each event that does not survive.
	checkSurvives := func(r receipt) bool {
		if r.survives(restores) {
			return true
		}
		gone[r.EventID] = true
		return false
	}

	for _, record := range l.records {
		// The order's id and its cancellation only count if their responses survive.
		o := record.order
		o.id = ""
		o.cancel = false

		for _, placed := range record.placed {
			if !checkSurvives(placed) {
				continue
			}
			if o.id != "" && o.id != placed.OrderID {
				e.twice++
			}
			o.id, o.eventID = placed.OrderID, placed.EventID
		}
		for _, cancelled := range record.cancelled {
			o.cancel = checkSurvives(cancelled) && cancelled.OrderID == o.id
		}
		if o.id == "" {
			continue
		}

		if o.cancel {
			e.cancelled++
		}
		e.orders = append(e.orders, o)
	}

	e.gone = slices.Collect(maps.Keys(gone))
	return e
}

// survives reports whether the receipt's event must still exist after all restores. An event
// that was confirmed before a backup began must be in that backup, so its absence counts as a
// loss.
func (r receipt) survives(restores []restore) bool {
	for _, s := range restores {
		precedesRestore := r.run <= s.run
		mayBeLost := !r.at.Before(s.copied) || s.had[r.EventID]
		if precedesRestore && mayBeLost && !s.holds[r.EventID] {
			return false
		}
	}
	return true
}
