package consumer

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"outlog/internal/base/retry"
	"outlog/internal/engine/parked"
	"outlog/outbox"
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
	x.successes.add(e, fromLog)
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

// store writes one failure or many successes, counts them, and starts the events that they
// have released.
func (x *effects) store(all ...*effect) error {
	if all[0].failure == nil {
		x.claiming <- struct{}{}
		defer func() { <-x.claiming }()
	}
	var s state
	var claimed []item
	ctx := context.WithoutCancel(x.ctx) // a success that is lost means a second call
	err := x.c.db.UpdateLazy(ctx, func(tx *store.Tx) (err error) {
		if s, err = x.current(ctx, tx, all...); err == nil {
			claimed, err = x.write(ctx, tx, s, all)
		}
		return err
	})
	if err != nil {
		return fmt.Errorf("store result of %s: %w", all[0].EventID, err)
	}
	for _, it := range claimed {
		x.start(it, s)
	}
	p := progress{failure: all[0].failure}
	for _, e := range all {
		if e.failure == nil {
			e.followed = len(claimed) == len(all) && e.lane == fromLine
			if p.skipped = p.skipped || e.skipped; !e.skipped {
				p.applied = append(p.applied, e.DueAt().UnixMicro())
			}
			for _, f := range e.followers {
				if !f.Skipped {
					p.applied = append(p.applied, f.CreatedAt.UnixMicro())
				}
			}
		} else if e.failure.parks() && e.fresh {
			p.parked++
		}
	}
	x.c.learn(p)
	return nil
}

// write turns running rows into one recorded failure or many inbox rows. It marks the events that
// these release as running, as far as there is room, and returns them: a busy aggregate then needs
// one transaction per event. It returns parked.ErrNotRunning unless each effect still has the row
// that it was started for.
func (x *effects) write(ctx context.Context, tx *store.Tx, s state, all []*effect) (claimed []item, err error) {
	c := x.c
	if e := all[0]; e.failure != nil {
		// Whatever becomes of it, an earlier event of its aggregate may have waited for its end.
		if err := c.queue.PutBack(ctx, tx, e.EventID); err != nil {
			return nil, err
		}
		return nil, c.record(ctx, tx, &e.item, e.failure)
	}
	lines, err := x.done(ctx, tx, all)
	room, bytes := 0, 0
	if len(lines) > 0 && !s.paused {
		room, bytes = x.lineRoom(all)
	}
	wanted := func(r *outbox.Record) bool { return c.routes.of(r.Type).external && r.Wait(tx.Now()) <= 0 }
	for _, a := range lines {
		var r *outbox.Record
		if len(claimed) < room && bytes > 0 {
			r, err = c.queue.Claim(ctx, tx, a, wanted)
		} else {
			_, err = c.queue.Next(ctx, tx, a)
		}
		if err != nil {
			return nil, err
		}
		if r != nil {
			bytes -= len(r.Payload)
			claimed = append(claimed, item{Record: r, route: c.routes.of(r.Type), isParked: true, lane: fromLine})
		}
	}
	return claimed, err
}

// done replaces the running rows of successes by inbox rows, and returns the aggregates in which
// events are blocked.
func (x *effects) done(ctx context.Context, tx *store.Tx, all []*effect) (lines []outbox.Aggregate, err error) {
	var sent, skipped []string
	for _, e := range all {
		if e.skipped {
			skipped = append(skipped, e.EventID)
		} else {
			sent = append(sent, e.EventID)
		}
		if err := x.finishFollowers(ctx, tx, e); err != nil {
			return nil, err
		}
	}
	if lines, err = x.intoInbox(ctx, tx, sent, appliedAt(tx, false)); err != nil {
		return nil, err
	}
	more, err := x.intoInbox(ctx, tx, skipped, appliedAt(tx, true))
	return append(lines, more...), err
}

// appliedAt returns outlog_inbox.applied_at for an event that is finished now. It is 0 if the
// handler has skipped the event.
func appliedAt(tx *store.Tx, skipped bool) int64 {
	if skipped {
		return 0
	}
	return tx.Now().UnixMicro()
}

// intoInbox is done for events with the same applied_at.
func (x *effects) intoInbox(ctx context.Context, tx *store.Tx, ids []string, at int64) (lines []outbox.Aggregate, err error) {
	for group := range slices.Chunk(ids, parked.Group) {
		if _, err := tx.ExecContext(ctx, insertDone[len(group)], parked.GroupArgs(x.c.opts.Name, at, group)...); err != nil {
			return nil, err
		}
		some, err := x.c.queue.DoneAll(ctx, tx, group)
		if err != nil {
			return nil, err
		}
		lines = append(lines, some...)
	}
	return lines, nil
}

// current reads the consumer's row. It returns parked.ErrNotRunning if the consumer was reset or
// removed since one of the effects started.
func (x *effects) current(ctx context.Context, tx *store.Tx, all ...*effect) (state, error) {
	s, _, err := x.c.readState(ctx, tx)
	if err == nil && slices.ContainsFunc(all, func(e *effect) bool { return e.generation != s.generation }) {
		err = parked.ErrNotRunning
	}
	return s, err
}

// insertDone says OR FAIL for the reason that parked.Queue.ParkRange gives.
var insertDone = parked.ForGroups(`INSERT OR FAIL INTO outlog_inbox (consumer, event_id, position, applied_at)
	SELECT consumer, event_id, position, ?2 FROM outlog_parked WHERE consumer = ?1 AND event_id IN (IDS) ON CONFLICT DO NOTHING`)
