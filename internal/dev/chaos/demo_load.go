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
	orders []order
	killAt []int64 // counts of accepted orders, sorted

	next       atomic.Int64
	accepted   atomic.Int64
	killMu     sync.Mutex
	recoveries []time.Duration // the time from each kill until the server was ready
}

// newDemoLoad prepares count random orders, and chooses after which of them the server is killed.
func newDemoLoad(seed uint64, count, kills int, server *Server) *demoLoad {
	l := &demoLoad{client: newClient(server), orders: make([]order, count)}
	for i := range l.orders {
		l.orders[i] = newOrder(seed, i)
	}

	// The kills fall into the first 95% of the orders, so that each happens under load.
	random := rand.New(rand.NewPCG(seed, 1<<63))
	lastKillAt := max(kills, (count-1)*19/20)
	for len(l.killAt) < kills {
		if at := 1 + random.Int64N(int64(lastKillAt)); !slices.Contains(l.killAt, at) {
			l.killAt = append(l.killAt, at)
		}
	}
	slices.Sort(l.killAt)
	return l
}

// run returns when every order is accepted and every kill is done.
func (l *demoLoad) run(ctx context.Context, progress terminal.Progress) error {
	defer progress.Finish()
	return l.runConcurrently(ctx, min(clientCount, len(l.orders)), func(ctx context.Context) error {
		return l.runClient(ctx, progress)
	})
}

// runClient places orders from the shared list until none is left. It also kills and restarts the
// server when the number of accepted orders reaches a value in killAt.
func (l *demoLoad) runClient(ctx context.Context, progress terminal.Progress) error {
	for {
		i := l.next.Add(1) - 1
		if i >= int64(len(l.orders)) {
			return nil
		}

		o := &l.orders[i]
		resp, err := l.place(ctx, o)
		if err != nil {
			return fmt.Errorf("order %d: %w", i, err)
		}
		o.id, o.eventID = resp.OrderID, resp.EventID
		progress.Add()

		acceptedCount := l.accepted.Add(1)
		if slices.Contains(l.killAt, acceptedCount) {
			if err := l.kill(ctx); err != nil {
				return err
			}
		}

		if o.shouldCancel {
			if _, err := l.cancelOrder(ctx, o); err != nil {
				return fmt.Errorf("cancel order %d: %w", i, err)
			}
		}
	}
}

// kill kills the server while the other clients keep sending, and starts it again.
func (l *demoLoad) kill(ctx context.Context) error {
	l.killMu.Lock()
	defer l.killMu.Unlock()

	killedAt := time.Now()
	l.server.Kill()
	if err := l.server.Start(ctx); err != nil {
		return fmt.Errorf("start after a kill: %w", err)
	}
	l.recoveries = append(l.recoveries, time.Since(killedAt))
	return nil
}

func (l *demoLoad) countCancelled() (n int) {
	for i := range l.orders {
		if l.orders[i].shouldCancel {
			n++
		}
	}
	return n
}
