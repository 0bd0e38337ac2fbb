package chaos

import (
	"context"
	"errors"
	"io"
	"time"

	"outlog/internal/cli/terminal"
	"outlog/node"
)

// Demo places orders while it repeatedly kills and restarts the service.
type Demo struct {
	Orders int // how many orders to place
	Kills  int // how often to kill the service
	Seed   uint64
}

// stallTimeout is how long the relay and the consumers may make no progress before the service
// is stopped. An event that is not applied by then counts as lost.
const catchUp = 20 * time.Second

// Run runs the demo in the empty directory dir, and draws a progress bar on progress. A violated
// guarantee is part of the Result. An error means that the demo could not be completed.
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

	// The server's shutdown would wait for a connection that has never been used.
	load.http.CloseIdleConnections()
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
	if err != nil {
		return d, err
	}

	d.OK = v.kept() && d.cleanStop == nil
	return d, nil
}

func milliseconds(ds []time.Duration) []int64 {
	out := make([]int64, len(ds))
	for i, d := range ds {
		out[i] = d.Milliseconds()
	}
	return out
}
