package consumer

import (
	"context"
	"slices"

	"outlog/internal/base/damage"
	"outlog/outbox"
	"outlog/store"
)

// Each append moves the cursor of every consumer, and each transaction writes at least one page. So among many
// consumers, those that have no route for the new events share one transaction.

// commitBatch commits a batch, together with those of other consumers if it only moves the cursor.
func (c *Consumer) commitBatch(ctx context.Context, plan batchPlan) (batchResult, error) {
	if !c.group.HasManyMembers() || !c.onlyMovesCursor(&plan) {
		return c.batches.commit(ctx, c.db.UpdateLazy, c.row, plan)
	}

	// Waiting for others must not delay later events, whether they exist already or are appended meanwhile.
	appends, unsubscribe := c.db.Subscribe()
	defer unsubscribe()
	head, err := c.log.Head(ctx)
	if err != nil {
		return batchResult{}, err
	}
	if head > plan.page[len(plan.page)-1].Position {
		return c.batches.commit(ctx, c.db.UpdateLazy, c.row, plan)
	}

	plan.skipParked = true // No handler may run in another consumer's transaction.
	update := func(ctx context.Context, work func(*store.Tx) error) error {
		return c.group.CommitCursorMove(ctx, work, appends)
	}
	return c.batches.commit(ctx, update, c.row, plan)
}

// onlyMovesCursor reports whether a batch has nothing to do but to pass events without a route.
func (c *Consumer) onlyMovesCursor(plan *batchPlan) bool {
	if len(plan.page) == 0 || plan.probe || plan.markOnly || c.retries.isDue() {
		return false
	}
	return !slices.ContainsFunc(plan.page, func(event outbox.Record) bool {
		return event.RawHeaders == damage.CorruptHeaders || c.routes.routeOf(&event).exists()
	})
}
