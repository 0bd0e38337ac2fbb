package node

import (
	"context"
	"errors"
	"fmt"

	"outlog/internal/engine/delivery"
	"outlog/internal/engine/deploy"
	"outlog/internal/health"
	"outlog/internal/host"
)

// A rehearsal opens a private copy of a database with a new release's options, and stores that release without running it.

// errRehearsal is returned by Run and Start in a rehearsal.
var errRehearsal = fmt.Errorf("%w: `outlog check` only rehearses the start", ErrNotRunning)

// openForRehearsal is openComponents without the parts that reach beyond the copy.
func (n *Node) openForRehearsal(ctx context.Context, dbPath, streamDir string) error {
	n.opts.Replica = Replica{}
	n.opts.Archive = ""
	n.beginStop()
	n.endLifetime() // Calls that wait for a running node then fail at once.

	if err := n.openLog(ctx, dbPath, streamDir); err != nil {
		return err
	}
	n.openTimers(ctx)
	if err := n.openStream(ctx, streamDir); err != nil { // The broker connects only when it runs.
		return err
	}
	return n.openSchedules(ctx)
}

// Rehearse stores the release with the consumers that were added, and returns what a start would do. The node must
// have been opened with IsRehearsal. The error is the one with which Start would fail.
func (n *Engine) Rehearse(ctx context.Context) (rehearsal host.Rehearsal, err error) {
	if !n.opts.Engine.IsRehearsal {
		return rehearsal, errors.New("the node is not that of a rehearsal")
	}

	consumers := n.listConsumers()
	var members []deploy.Member
	for _, c := range consumers {
		members = append(members, c.Engine().Member())
		rehearsal.Consumers = append(rehearsal.Consumers, c.Name())
	}
	if rehearsal.Plan, err = n.releases.Rehearse(ctx, members); err != nil {
		return rehearsal, err
	}

	for _, c := range consumers {
		var unreadable []health.Unreadable
		if unreadable, err = n.findUnreadable(ctx, c); err != nil {
			return rehearsal, fmt.Errorf("read the events of %s: %w", c.Name(), err)
		}
		rehearsal.Unreadable = append(rehearsal.Unreadable, unreadable...)
	}

	rehearsal.Warnings, err = n.tenantWarnings(ctx, consumers)
	return rehearsal, err
}

// tenantWarnings returns a warning for each consumer with TenantConcurrency whose recent events belong to no tenant.
func (n *Engine) tenantWarnings(ctx context.Context, consumers []*managedConsumer) (warnings []string, err error) {
	for _, c := range consumers {
		if !c.hasTenants {
			continue
		}

		lacksTenants, err := delivery.LacksTenants(ctx, n.db.Reader(), c.Name())
		if err != nil {
			return nil, fmt.Errorf("read the events of %s: %w", c.Name(), err)
		}
		if lacksTenants {
			warnings = append(warnings, health.NoTenantIDsWarning("The TenantConcurrency of "+c.Name()))
		}
	}
	return warnings, nil
}
