package consumer

import (
	"context"
	"database/sql/driver"
	"time"

	"outlog/internal/engine/parked"
)

// While a consumer backs off (pause.go), its probes alternate between the event that has been
// due the longest and the newest untried one. So refused events cannot keep a good one from
// being sent.
//
// The newest untried event usually lies ahead of the cursor. It is parked there, and
// outlog_consumers.ahead_through notes how far that went; the cursor passes over it later. A
// consumer with Apply routes keeps the log's order, and takes the log's next event instead.

// probeWindow is how many of the newest events are searched for an untried one.
const probeWindow = 4096

// planProbe limits a batch to one event, if the consumer backs off.
func (c *Consumer) planProbe(ctx context.Context, p *plan) (err error) {
	on, newest := c.pause.probing()
	if !on {
		return nil
	}
	p.probe, p.skipParked = true, newest
	p.effects, p.retries = min(p.effects, 1), min(p.effects, 1)
	if !newest || p.effects == 0 || c.routes.hasApply {
		return nil
	}
	if p.ahead, err = c.newestAhead(ctx); err == nil && p.ahead == 0 && c.dueNow() {
		p.marked, err = c.queue.NewestUntried(ctx, c.db.Reader(), c.db.Now(), probeWindow)
	}
	return err
}

// finishedAhead is the condition that consumer ?1 has applied or discarded the event o.
const finishedAhead = `(EXISTS (SELECT 1 FROM outlog_inbox WHERE consumer = ?1 AND event_id = o.event_id)
	OR EXISTS (SELECT 1 FROM outlog_attempts WHERE consumer = ?1 AND event_id = o.event_id AND outcome = 'discarded'))`

// newestAhead returns the position of an event after the cursor that may be tried now, or 0.
// It is the first unfinished event of the newest aggregate that has nothing parked.
func (c *Consumer) newestAhead(ctx context.Context) (position int64, err error) {
	cursor := c.state.position
	err = c.db.Scan(ctx, `SELECT position, type FROM outbox o WHERE position > max(?2, (SELECT max(position) FROM outbox) - ?3)
		AND NOT EXISTS (SELECT 1 FROM outlog_parked INDEXED BY outlog_parked_aggregate
			WHERE aggregate_id = o.aggregate_id AND aggregate_type = o.aggregate_type AND consumer = ?1)
		AND NOT `+finishedAhead+` ORDER BY position DESC`, []any{c.opts.Name, cursor, probeWindow}, func(v []driver.Value) bool {
		if c.takes(v[1]) {
			position, _ = v[0].(int64)
		}
		return position == 0
	})
	if err != nil || position == 0 {
		return 0, err
	}
	var previous int64
	err = c.db.Scan(ctx, `WITH RECURSIVE line (position, previous, type, finished) AS (
			SELECT position, previous_position, type, 0 FROM outbox WHERE position = ?3 UNION ALL
			SELECT o.position, o.previous_position, o.type, `+finishedAhead+` FROM line JOIN outbox o ON o.position = line.previous
			 WHERE line.previous > ?2 AND line.previous < line.position)
		SELECT * FROM line`, []any{c.opts.Name, cursor, position}, func(v []driver.Value) bool {
		if previous, _ = v[1].(int64); c.takes(v[2]) && v[3] == int64(0) {
			position, _ = v[0].(int64)
		}
		return ctx.Err() == nil
	})
	if err != nil || previous > cursor { // a mirror may lack a predecessor
		return 0, err
	}
	return position, nil
}

// takes reports whether the consumer has a route for the value of a column type.
func (c *Consumer) takes(eventType driver.Value) bool {
	text, _ := eventType.(string)
	return c.routes.of(text).exists()
}

// parkAhead parks the event at b.ahead as due, and returns its id.
func (b *run) parkAhead() (eventID string, err error) {
	if err := b.tx.QueryRowContext(b.ctx, `SELECT event_id FROM outbox WHERE position = ?`, b.ahead).Scan(&eventID); err != nil {
		return "", err
	}
	if err := b.c.queue.ParkRange(b.ctx, b.tx, b.ahead, b.ahead, parked.Wait{State: parked.Retrying}); err != nil {
		return "", err
	}
	b.anyParked, b.progress.ahead = true, max(b.progress.ahead, b.ahead)
	return eventID, changedOne(b.tx.ExecContext(b.ctx, `UPDATE outlog_consumers SET ahead_through = ? WHERE name = ?`, b.progress.ahead, b.c.opts.Name))
}

// selectTriedAhead finds the events of a page that a probe has parked or finished.
const selectTriedAhead = `SELECT position FROM outbox o WHERE position > ?2 AND position <= ?3
	AND (EXISTS (SELECT 1 FROM outlog_parked WHERE consumer = ?1 AND event_id = o.event_id) OR ` + finishedAhead + `)`

// longOutage is how long every call must have failed for the next success to count as a
// recovery, even if too few events failed for a back-off.
const longOutage = 30 * time.Second

// wakeRecovered makes the events due that began to fail during an outage that has ended.
func (c *Consumer) wakeRecovered(ctx context.Context) error {
	since := c.recovered.Load()
	if since == nil {
		return nil
	}
	if err := c.queue.Wake(ctx, c.db, *since); err != nil {
		return err
	}
	c.recovered.CompareAndSwap(since, nil)
	return c.lookAtParked(ctx)
}
