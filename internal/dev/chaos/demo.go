package chaos

import (
	"context"
	"errors"
	"io"
	"time"

	"outlog/internal/cli/terminal"
	"outlog/node"
)

// Demo places orders with a service that it kills again and again.
type Demo struct {
	Orders int // to place
	Kills  int // to do meanwhile
	Seed   uint64
}

// catchUp is how long relay and consumers may make no progress before the service is told to stop.
// An event that is not applied by then counts as lost.
const catchUp = 20 * time.Second

// Run does it in an empty directory, with a progress bar. An error means that
// there is nothing to judge.
func (c Demo) Run(ctx context.Context, dir string, bar io.Writer) (Result, error) {
	d := &demoDocument{}
	server := NewServer(dir, keepInbox)
	defer server.Kill()
	if err := server.Start(ctx); err != nil {
		return d, err
	}
	load := newDemoLoad(c.Seed, c.Orders, c.Kills, server)
	if err := load.run(ctx, terminal.NewProgress(bar, c.Orders, "orders")); err != nil {
		return d, errors.Join(err, server.trouble())
	}
	if err := AwaitQuiet(ctx, dir, catchUp); err != nil {
		return d, errors.Join(err, server.trouble())
	}
	load.http.CloseIdleConnections() // the server would wait for one that was never used
	d.cleanStop = server.Stop(ctx)
	d.Orders = c.Orders
	d.Kills = len(load.recoveries)
	d.Recovery = milliseconds(load.recoveries)
	d.cancelled = load.cancelled()
	v, err := audit(ctx, node.Options{Dir: dir}, load.list, nil)
	d.violations = v.violations
	d.Events = v.events
	d.Consumers = v.consumers
	d.checks = v.checks
	d.OK = err == nil && v.kept() && d.cleanStop == nil
	return d, err
}

func milliseconds(ds []time.Duration) []int64 {
	out := make([]int64, len(ds))
	for i, d := range ds {
		out[i] = d.Milliseconds()
	}
	return out
}
