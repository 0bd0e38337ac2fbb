package chaos

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"outlog/internal/cli/terminal"
)

// demoLoad places all orders from several clients at once, and kills the
// server when certain counts of accepted orders are reached.
type demoLoad struct {
	*client
	list   []order
	killAt []int64 // counts of accepted orders, sorted

	next       atomic.Int64
	accepted   atomic.Int64
	killing    sync.Mutex
	recoveries []time.Duration // the time from each kill until the server was ready
}

func newDemoLoad(seed uint64, count, kills int, server *Server) *demoLoad {
	l := &demoLoad{client: newClient(server), list: make([]order, count)}
	for i := range l.list {
		l.list[i] = newOrder(seed, i)
	}

	// The kills fall into the first 95% of the orders, so that each happens under load.
	r := rand.New(rand.NewPCG(seed, 1<<63))
	last := max(kills, (count-1)*19/20)
	for len(l.killAt) < kills {
		if at := 1 + r.Int64N(int64(last)); !slices.Contains(l.killAt, at) {
			l.killAt = append(l.killAt, at)
		}
	}
	slices.Sort(l.killAt)
	return l
}

// run returns when every order is accepted and every kill is done.
func (l *demoLoad) run(ctx context.Context, p terminal.Progress) error {
	defer p.Finish()
	return l.runConcurrently(ctx, min(clients, len(l.list)), func(ctx context.Context) error {
		return l.placeAll(ctx, p)
	})
}

// runClient places the next unclaimed order until none is left.
func (l *demoLoad) placeAll(ctx context.Context, p terminal.Progress) error {
	for {
		i := l.next.Add(1) - 1
		if i >= int64(len(l.list)) {
			return nil
		}

		o := &l.list[i]
		a, err := l.place(ctx, o)
		if err != nil {
			return fmt.Errorf("order %d: %w", i, err)
		}
		o.id, o.eventID = a.OrderID, a.EventID
		p.Add()

		acceptedCount := l.accepted.Add(1)
		if slices.Contains(l.killAt, acceptedCount) {
			if err := l.kill(ctx); err != nil {
				return err
			}
		}

		if o.cancel {
			if _, err := l.cancelOrder(ctx, o); err != nil {
				return fmt.Errorf("cancel order %d: %w", i, err)
			}
		}
	}
}

// kill kills the server while the other clients keep sending, and starts it again.
func (l *demoLoad) kill(ctx context.Context) error {
	l.killing.Lock()
	defer l.killing.Unlock()

	killed := time.Now()
	l.server.Kill()
	if err := l.server.Start(ctx); err != nil {
		return fmt.Errorf("start after a kill: %w", err)
	}
	l.recoveries = append(l.recoveries, time.Since(killed))
	return nil
}

func (l *demoLoad) cancelled() (n int) {
	for i := range l.list {
		if l.list[i].cancel {
			n++
		}
	}
	return n
}
