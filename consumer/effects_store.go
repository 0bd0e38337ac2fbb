package consumer

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"outlog/internal/parked"
	"outlog/internal/retry"
	"outlog/store"
)

// Results of external effects. A transaction costs as much as several successes, so
// those that end while one is under way share the next one.

// maxResults bounds the successes in a transaction, and so how long that holds up other writers.
const maxResults = 128

// finish has the result of an effect stored. The worker waits for that if others must not
// begin before: after a failure, which may pause the consumer; after a suspect; and when so
// many results are not stored that a crash would repeat too much.
func (x *effects) finish(e *effect) {
	if e.failure != nil || e.alone || x.c.hook("consumer.after-effect") != nil {
		x.storeAlone(e)
		return
	}
	x.successes.add(e)
	x.unstored <- struct{}{}
}

// storeTogether stores successes in one transaction. If that fails, each is stored alone:
// the trouble may be that of another one.
func (x *effects) storeTogether(all []*effect) {
	if x.store(all...) == nil {
		x.end(all...)
		for range all {
			<-x.unstored
		}
		return
	}
	for _, e := range all {
		go func() {
			x.storeAlone(e)
			<-x.unstored
		}()
	}
}

// storeAlone stores one result, and ends its effect. Database trouble is not the effect's: it
// tries again until the node has to end, and then leaves the row running.
func (x *effects) storeAlone(e *effect) {
	defer x.end(e)
	var held retry.Outage
	for {
		err := x.c.hook("consumer.after-effect")
		if err == nil {
			err = x.store(e)
		}
		if errors.Is(err, parked.ErrNotRunning) {
			x.c.opts.Logger.Warn("an external effect ended after its event was reset, removed or taken over", "event", e.EventID)
			return
		}
		held.Tell(x.ctx, x.c.opts.Logger, err, "result of an external effect not stored, trying again", "result of an external effect stored", "event", e.EventID)
		if err == nil || x.ctx.Err() != nil {
			return
		}
		retry.Pause(x.ctx, held.Delay(10*time.Millisecond, time.Second)+time.Millisecond)
	}
}

// store writes one failure or many successes, and counts them.
func (x *effects) store(all ...*effect) error {
	if err := x.write(all...); err != nil {
		return fmt.Errorf("store result of %s: %w", all[0].EventID, err)
	}
	p := progress{failure: all[0].failure}
	for _, e := range all {
		if e.failure == nil {
			p.applied = append(p.applied, e.DueAt().UnixMicro())
		} else if e.failure.parks() && e.fresh {
			p.parked++
		}
	}
	x.c.learn(p)
	return nil
}

// write turns running rows into one recorded failure or many inbox rows, in one transaction.
// It returns parked.ErrNotRunning unless each effect still has the row that it was started for.
func (x *effects) write(all ...*effect) error {
	c, ctx := x.c, context.WithoutCancel(x.ctx) // a success that is lost means a second call
	return c.db.UpdateLazy(ctx, func(tx *store.Tx) error {
		s, _, err := c.readState(ctx, tx)
		if err != nil {
			return err
		}
		ids := make([]string, len(all))
		for i, e := range all {
			if e.generation != s.generation {
				return parked.ErrNotRunning
			}
			ids[i] = e.EventID
		}
		if e := all[0]; e.failure != nil {
			// Whatever becomes of it, an earlier event of its aggregate may have waited for its end.
			if err := c.queue.PutBack(ctx, tx, e.EventID, e.failure.text); err != nil || !e.failure.parks() {
				return err
			}
			return c.record(ctx, tx, &e.item, e.failure)
		}
		for group := range slices.Chunk(ids, parked.Group) {
			if _, err := tx.ExecContext(ctx, insertDone, append([]any{c.opts.Name, tx.Now().UnixMicro()}, parked.IDs(group)...)...); err != nil {
				return err
			}
			if err := c.queue.DoneAll(ctx, tx, group); err != nil {
				return err
			}
		}
		return nil
	})
}

const insertDone = `INSERT INTO outlog_inbox (consumer, event_id, position, applied_at)
	SELECT consumer, event_id, position, ?2 FROM outlog_parked WHERE consumer = ?1 AND event_id IN (` + parked.InGroup + `) ON CONFLICT DO NOTHING`
