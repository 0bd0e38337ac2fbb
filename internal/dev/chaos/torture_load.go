package chaos

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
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
		if err := l.placeAndCancel(ctx, r, rand.New(rand.NewPCG(l.seed^1, uint64(i)))); err != nil && ctx.Err() == nil {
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
		return nil // an older copy does not have it; if it should, the check says so
	}
	if err == nil {
		r.cancelled = append(r.cancelled, receipt{a, time.Now()})
	}
	return err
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
	survives := func(r receipt) bool {
		ok := r.survives(restores)
		gone[r.EventID] = gone[r.EventID] || !ok
		return ok
	}
	for _, r := range l.records {
		o, cancel := r.order, false
		o.id, o.cancel = "", false
		for _, p := range r.placed {
			if !survives(p) {
				continue
			}
			if o.id != "" && o.id != p.OrderID {
				e.twice++
			}
			o.id, o.eventID = p.OrderID, p.EventID
		}
		for _, c := range r.cancelled {
			cancel = survives(c) && c.OrderID == o.id
		}
		if o.id == "" {
			continue
		}
		o.cancel = cancel
		if cancel {
			e.cancelled++
		}
		e.orders = append(e.orders, o)
	}
	for id, is := range gone {
		if is {
			e.gone = append(e.gone, id)
		}
	}
	return e
}

// survives reports whether the receipt's event must still exist after all restores. An event
// that was confirmed before a backup began must be in that backup, so its absence counts as a
// loss.
func (r receipt) survives(restores []restore) bool {
	for _, s := range restores {
		if r.run <= s.run && (!r.at.Before(s.copied) || s.had[r.EventID]) && !s.holds[r.EventID] {
			return false
		}
	}
	return true
}
