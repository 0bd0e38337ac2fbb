package node

import (
	"context"
	"errors"
	"slices"
	"time"

	"outlog/internal/base/retry"
	"outlog/internal/upkeep/health"
)

// The whole log is checked once a day. The first check comes sooner, so that a machine that is
// switched off each night gets one.
const (
	firstCheck = time.Hour
	checkEvery = 24 * time.Hour
)

// suspectDamage reports whether an earlier process has found the log damaged. It then counts as
// damaged until a check has passed.
func (n *Node) suspectDamage(open []health.Incident) bool {
	is := slices.ContainsFunc(open, func(i health.Incident) bool { return i.Kind == health.Damaged })
	if is {
		n.damage.Store(new(errors.New("it was before this start, and is being checked again")))
	}
	return is
}

// checkIntegrity checks the log for damage until ctx ends.
func (n *Node) checkIntegrity(ctx context.Context, atOnce bool) {
	wait := firstCheck
	if atOnce {
		wait = 0
	}
	for ; retry.Pause(ctx, wait); wait = checkEvery {
		damage, err := health.FindDamage(ctx, n.db.Reader())
		if ctx.Err() != nil {
			return
		}
		switch {
		case damage != nil:
			n.damage.Store(&damage)
		case err != nil:
			n.opts.logger("health").Warn("could not check the log for damage", "error", err)
		default:
			n.damage.Store(nil)
		}
	}
}
