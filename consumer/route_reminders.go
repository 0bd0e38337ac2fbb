package consumer

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"outlog/internal/base/retry"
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
//  2. Once the old targets' attempts have ended, the search reads the log, and parks the reminders.
//  3. routeUpdater.apply stores the new types, marks the handovers as done, and deletes the intent.

// deployedTarget is a dispatch.Target that knows the configuration which it is part of.
type deployedTarget interface {
	// Deployment describes that configuration, with the given types for the target itself. It waits for a
	// reload that is under way, and fails while the configuration's handovers cannot be stored.
	Deployment(ctx context.Context, types []string) (consumerstate.Deployment, error)

	// IsSwitching reports whether another target may have made attempts under earlier settings that the log
	// does not show yet.
	IsSwitching(name string) bool
}

// gainRemindersAtStart is gainReminders for a target that has no dispatcher yet, and can simply wait.
func (u *routeUpdater) gainRemindersAtStart(ctx context.Context, change routeChange) (*consumerstate.Gain, error) {
	for {
		gain, err := u.gainReminders(ctx, change)
		if !errors.Is(err, dispatch.ErrAwaitsHandover) {
			return gain, err
		}
		if !retry.Sleep(ctx, dispatch.HandoverPollInterval) {
			return nil, ctx.Err()
		}
	}
}

// gainReminders carries out the first two steps. It returns nil if there is nothing to gain, as for a
// consumer with handlers. After dispatch.ErrAwaitsHandover, the caller must try again.
func (u *routeUpdater) gainReminders(ctx context.Context, change routeChange) (*consumerstate.Gain, error) {
	target, isDeployed := u.routes.target.(deployedTarget)
	if !isDeployed {
		return nil, nil
	}

	gain, err := u.findAndStoreGain(ctx, target, change)
	if !errors.Is(err, dispatch.ErrAwaitsHandover) {
		u.handoverDeadline = time.Time{}
	}
	if sqlcode.IsDamaged(err) { // The start continues, so that the node can report the damage.
		u.opts.Logger.Warn("the log is damaged, so the target may miss earlier delayed events", "error", err)
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("find the delayed events for %s: %w", u.opts.Name, err)
	}
	return gain, nil
}

func (u *routeUpdater) findAndStoreGain(ctx context.Context, target deployedTarget, change routeChange) (*consumerstate.Gain, error) {
	deployment, err := target.Deployment(ctx, change.types)
	if err != nil {
		return nil, err
	}
	handovers, err := consumerstate.ReadHandovers(ctx, u.reader)
	if err != nil {
		return nil, err
	}
	gain, err := consumerstate.NewGain(ctx, u.reader, u.opts.Name, deployment, handovers, u.opts.Start.isFromFirstEvent())
	if err != nil {
		return nil, err
	}
	if gain == nil {
		return nil, nil
	}

	if !gain.HasBegun() {
		if err := u.db.Update(ctx, func(tx *store.Tx) error { return u.beginGain(ctx, tx, gain) }); err != nil {
			return nil, err
		}
	}
	if err := u.settleLosingTargets(ctx, target, gain); err != nil {
		return nil, err
	}

	if err := gain.Search(ctx, u.reader, change.inFlight); err != nil {
		return nil, err
	}
	if err := gain.Store(ctx, u.db); err != nil {
		return nil, err
	}
	u.logGain(gain)
	return gain, nil
}

// settleLosingTargets makes sure that the log has the results of the targets that hand reminders over. It
// returns dispatch.ErrAwaitsHandover while one of these reminders may be in flight.
func (u *routeUpdater) settleLosingTargets(ctx context.Context, target deployedTarget, gain *consumerstate.Gain) error {
	losing := gain.LosingTargets()
	if slices.ContainsFunc(losing, target.IsSwitching) {
		return dispatch.ErrAwaitsHandover
	}

	hasInFlight, err := gain.HasInFlight(ctx, u.reader)
	if err != nil {
		return err
	}
	if hasInFlight && u.handoverDeadline.IsZero() {
		u.handoverDeadline = time.Now().Add(dispatch.MaxHandoverWait)
		u.opts.Logger.Info("the target waits for the running attempts of the delayed events that it takes over", "from", losing)
	}
	if hasInFlight && time.Now().Before(u.handoverDeadline) {
		return dispatch.ErrAwaitsHandover
	}

	// The last successes of a killed target would look unsent.
	isOwned := func() bool { return true }
	return dispatch.RecoverStopped(ctx, u.db, losing, isOwned)
}

// awaitReload waits for a reload that is under way. That may have given the gained reminders to another
// target just before they were stored, so the dispatcher must see the new settings before it sends any.
func (u *routeUpdater) awaitReload(ctx context.Context, change routeChange) error {
	target, isDeployed := u.routes.target.(deployedTarget)
	if !isDeployed {
		return nil
	}
	_, err := target.Deployment(ctx, change.types)
	return err
}

func (u *routeUpdater) logGain(gain *consumerstate.Gain) {
	if gain.Reminders > 0 {
		u.opts.Logger.Info("the target gains the pending delayed events of its new types", "events", gain.Reminders)
	}
	for from, count := range gain.OverdueFrom {
		u.opts.Logger.Info("the target takes over overdue delayed events", "from", from, "events", count)
	}
	if gain.Overtaken > 0 {
		u.opts.Logger.Warn("delayed events of a new type are set aside until an operator decides",
			"events", gain.Overtaken, "advice", parked.OvertakenAdvice(u.opts.Name))
	}
}

// beginGain creates the row of a new target, and stores the intent.
func (u *routeUpdater) beginGain(ctx context.Context, tx *store.Tx, gain *consumerstate.Gain) error {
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
		if _, err := u.renames.pauseIfNeeded(ctx, tx); err != nil {
			return err
		}
	}
	return gain.Begin(ctx, tx)
}
