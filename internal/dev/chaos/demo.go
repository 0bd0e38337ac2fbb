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
const stallTimeout = 20 * time.Second

// Run runs the demo in the empty directory dir, and draws a progress bar on progress. A violated
// guarantee is part of the Result. An error means that the demo could not be completed.
func (d Demo) Run(ctx context.Context, dir string, progress io.Writer) (Result, error) {
	report := &demoReport{}
	server := NewServer(dir, keepInboxFlag)
	defer server.Kill()
	if err := server.Start(ctx); err != nil {
		return report, err
	}

	load := newDemoLoad(d.Seed, d.Orders, d.Kills, server)
	if err := load.run(ctx, terminal.NewProgress(progress, d.Orders, "orders")); err != nil {
		return report, errors.Join(err, server.stderrAsError())
	}
	if err := AwaitCaughtUp(ctx, dir, stallTimeout); err != nil {
		return report, errors.Join(err, server.stderrAsError())
	}

	// The server's shutdown would wait for a connection that has never been used.
	load.http.CloseIdleConnections()
	report.stopErr = server.Stop(ctx)

	report.Orders = d.Orders
	report.Kills = len(load.recoveries)
	report.Recovery = milliseconds(load.recoveries)
	report.cancelled = load.countCancelled()

	result, err := audit(ctx, node.Options{Dir: dir}, load.orders, nil)
	report.violations = result.violations
	report.Events = result.eventCount
	report.Consumers = result.consumers
	report.checks = result.checks
	if err != nil {
		return report, err
	}

	report.OK = result.passed() && report.stopErr == nil
	return report, nil
}

func milliseconds(durations []time.Duration) []int64 {
	out := make([]int64, len(durations))
	for i, d := range durations {
		out[i] = d.Milliseconds()
	}
	return out
}
