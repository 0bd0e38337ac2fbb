package consumer

import (
	"context"
	"math"

	"golang.org/x/sync/semaphore"
)

// An event that was under way at three deaths of the process is a suspect (package
// parked). It runs after all else that is due, and alone in the process for its first
// parked.TrialTime, so that a death within that time counts against no other one.
//
// The parked row is what survives a death. An external effect has one while it is under
// way. For Apply handlers, the first batch of a run marks the events that it would handle,
// and the next ones handle them: they are what the last run can have died of.

// trial keeps the suspects of all consumers of this process apart from other handlers. Each
// batch holds 1 of it, each external effect for its first parked.TrialTime, and a suspect
// everything.
var trial = semaphore.NewWeighted(everything)

const everything = math.MaxInt64

// runSuspect runs a suspect, if one is due. It waits until no other handler is in its first
// parked.TrialTime, and meanwhile none begins.
func (c *Consumer) runSuspect(ctx context.Context) (ran bool, err error) {
	if c.opts.OutOfProcess || !c.dueNow() || c.pause.left() > 0 {
		return false, nil
	}
	found, err := c.queue.Suspect(ctx, c.db.Reader(), c.db.Now())
	if err != nil || len(found) == 0 {
		return false, err
	}
	if c.effects.uncalled() > 0 {
		c.lookSoon()
		return false, nil
	}
	if trial.Acquire(ctx, everything) != nil {
		return false, nil // the consumer stops
	}
	p, err := c.batch(ctx, plan{marked: found[0].EventID, mark: true, alone: true, probe: true, effects: 1, retries: 1})
	if err == nil {
		err = c.hook("consumer.after-mark")
	}
	if err == nil && len(p.marked) > 0 {
		p, err = c.batch(ctx, plan{marked: p.marked[0]})
	}
	if err != nil || len(p.effects) == 0 { // else the effect releases it
		trial.Release(everything)
	}
	if err == nil {
		c.committed(p)
	}
	return err == nil, err
}
