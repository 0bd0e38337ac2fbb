package consumer

import (
	"context"
	"fmt"

	"outlog/internal/base/sqlcode"
	"outlog/internal/engine/consumerstate"
	"outlog/internal/engine/dispatch"
	"outlog/internal/engine/parked"
	"outlog/store"
)

// A target that is new or has new types gains their pending reminders; see consumerstate.Gain. That may take
// seconds, so it has three steps, and the next start resumes after any of them:
//
//  1. beginGain stores an intent. For a new target it also stores the cursor, with no types.
//  2. The search reads the log, and short transactions park the reminders.
//  3. routeUpdater.apply stores the new types, and deletes the intent.

// deployedTarget is a dispatch.Target that knows the configuration which it is part of.
type deployedTarget interface {
	// Deployment describes that configuration, with the given types for the target itself.
	Deployment(types []string) consumerstate.Deployment
}

// gainReminders carries out the first two steps. It does nothing for a consumer with handlers.
func (u *routeUpdater) gainReminders(ctx context.Context, change routeChange) error {
	target, isDeployed := u.routes.target.(deployedTarget)
	if !isDeployed {
		return nil
	}

	err := u.gainIn(ctx, target.Deployment(change.types), change.inFlight)
	if sqlcode.IsDamaged(err) { // The start continues, so that the node can report the damage.
		u.opts.Logger.Warn("the log is damaged, so the target may miss earlier delayed events", "error", err)
		return nil
	}
	if err != nil {
		return fmt.Errorf("find the delayed events for %s: %w", u.opts.Name, err)
	}
	return nil
}

func (u *routeUpdater) gainIn(ctx context.Context, deployment consumerstate.Deployment, inFlight []string) error {
	mayGain, err := u.mayGain(ctx, deployment)
	if err != nil {
		return err
	}
	if !mayGain {
		return nil
	}

	if err := u.db.Update(ctx, func(tx *store.Tx) error { return u.beginGain(ctx, tx, &deployment) }); err != nil {
		return err
	}
	if err := u.recoverRemovedTargets(ctx, deployment); err != nil {
		return err
	}

	gain, err := consumerstate.FindGain(ctx, u.reader, u.opts.Name, deployment, inFlight)
	if err != nil {
		return err
	}
	if err := gain.Store(ctx, u.db); err != nil {
		return err
	}

	if gain.Reminders > 0 {
		u.opts.Logger.Info("the target gains the pending delayed events of its new types", "events", gain.Reminders)
	}
	if gain.Overtaken > 0 {
		u.opts.Logger.Warn("delayed events of a new type are set aside until an operator decides",
			"events", gain.Overtaken, "advice", parked.OvertakenAdvice(u.opts.Name))
	}
	return nil
}

// mayGain reports whether the log must be searched for the target.
func (u *routeUpdater) mayGain(ctx context.Context, deployment consumerstate.Deployment) (bool, error) {
	reader := u.reader
	row, err := u.queue.ReadConsumerRow(ctx, reader)
	if err != nil {
		return false, err
	}
	if !row.Exists() { // From the beginning, it reads all reminders anyway.
		return deployment.HasDefaultStart && u.opts.Start != Beginning, nil
	}

	stored, err := consumerstate.StoredTypes(ctx, reader)
	return deployment.HasNewTypes(u.opts.Name, stored), err
}

// beginGain creates the row of a new target, and calls consumerstate.BeginGain.
func (u *routeUpdater) beginGain(ctx context.Context, tx *store.Tx, deployment *consumerstate.Deployment) error {
	const createRow = `
		INSERT INTO outlog_consumers (name, position, start_position, types, on_dead, created_at, updated_at, resendable)
		VALUES (?1, ?2, ?2, '[]', ?3, ?4, ?4, 1)`

	row, err := u.queue.ReadConsumerRow(ctx, tx)
	if err != nil {
		return err
	}
	if !row.Exists() {
		cursor, err := u.opts.Start.resolve(ctx, tx)
		if err != nil {
			return err
		}
		if _, err := tx.ExecContext(ctx, createRow, u.opts.Name, cursor, u.opts.OnDead.String(), tx.Now().UnixMicro()); err != nil {
			return err
		}
	}
	return consumerstate.BeginGain(ctx, tx, u.opts.Name, deployment)
}

// recoverRemovedTargets stores the last successes of the targets that were killed and are no longer
// configured. Otherwise the reminders among them would look unsent.
func (u *routeUpdater) recoverRemovedTargets(ctx context.Context, deployment consumerstate.Deployment) error {
	names, err := consumerstate.Names(ctx, u.reader)
	if err != nil {
		return err
	}

	var removed []string
	for _, name := range names {
		if _, isConfigured := deployment.Targets[name]; !isConfigured {
			removed = append(removed, name)
		}
	}
	isOwned := func() bool { return true }
	return dispatch.RecoverStopped(ctx, u.db, removed, isOwned)
}
