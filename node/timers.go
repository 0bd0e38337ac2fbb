package node

import (
	"context"
	"time"

	"outlog/internal/engine/timers"
	"outlog/internal/maintenance/health"
)

// openTimers creates the loop that fires the delayed events. openedAt is a time before the log was migrated.
func (n *Node) openTimers(ctx context.Context, openedAt time.Time) error {
	logger := n.opts.logger("timers")
	n.timers = timers.NewLoop(n.log, logger)
	health.Register(&n.watch, health.TimerReporter(n.reader, n.timers))

	migratedAt, err := timers.MigratedAt(ctx, n.reader)
	if err != nil {
		return err
	}
	if migratedAt.Before(openedAt.Truncate(time.Second)) {
		return nil
	}

	warning, err := timers.OrderWarning(ctx, n.reader, timers.WholeLog)
	if err != nil {
		return err
	}
	if warning != "" {
		logger.Warn("the order of some events changes with this version", "detail", warning)
	}
	return nil
}
