package node

import (
	"context"

	"outlog/internal/engine/timers"
	"outlog/internal/health"
)

// openTimers creates the loop that fires the delayed events.
func (n *Node) openTimers(ctx context.Context) {
	logger := n.opts.logger("timers")
	n.timers = timers.NewLoop(n.log, logger)
	health.Register(&n.watch, health.TimerReporter(n.db, n.timers))
	health.Register(&n.watch, n.reportUnreadableReminders)

	// Health reports a log that cannot be read.
	if isJustUpgraded, _ := timers.IsJustUpgraded(ctx, n.reader); !isJustUpgraded {
		return
	}
	if warning, _ := timers.OrderWarning(ctx, n.reader, timers.WholeLog); warning != "" {
		logger.Warn("the order of some events changes with this version", "detail", warning)
	}
}

// runTimers fires the delayed events.
func (n *Node) runTimers(ctx context.Context) {
	if n.awaitRoutes(ctx) {
		n.timers.Run(ctx)
	}
}

// awaitRoutes waits until the start's routes are stored, because they decide who gets or keeps a timer. It returns
// false if ctx ends first.
func (n *Node) awaitRoutes(ctx context.Context) bool {
	return n.opts.Engine.IsCommand || n.releases.AwaitStart(ctx)
}
