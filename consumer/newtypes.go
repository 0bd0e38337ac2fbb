package consumer

import (
	"cmp"
	"context"
	"database/sql"
	"database/sql/driver"
	"fmt"
	"slices"
	"time"

	"outlog/internal/base/typepattern"
	"outlog/internal/engine/parked"
	"outlog/internal/engine/stored"
	"outlog/outbox"
	"outlog/store"
)

// A consumer that gets a new type has passed over two kinds of its events: those up to the cursor,
// and those after the cursor that a newer event of their aggregate has overtaken. It leaves both out,
// or refuses to start.

// newType is a type that a consumer has a route for now, and had none for when it last ran.
type newType struct {
	pattern string
	first   int64 // position of the first of its events that was passed over
	events  int64 // how many were
}

// newTypes returns the new ones among patterns, a JSON array, whose events the consumer has
// passed over. It may read the log up to the cursor, so call it outside of a write transaction.
func (c *Consumer) newTypes(ctx context.Context, patterns string) ([]newType, error) {
	found, err := store.All(ctx, c.db.Reader(), func(rows *sql.Rows, t *newType) error { return rows.Scan(&t.pattern, &t.first, &t.events) }, `
		SELECT p.value, min(o.position), count(*) FROM outlog_consumers c CROSS JOIN json_each(?2) p CROSS JOIN outbox o
		WHERE c.name = ?1 AND p.value NOT IN (SELECT value FROM json_each(c.types))
		  AND o.position > c.start_position AND o.position <= c.position AND o.type GLOB p.value AND NOT `+stored.Takes("o.type", "c.types")+`
		  AND NOT EXISTS (SELECT 1 FROM outlog_inbox WHERE consumer = c.name AND event_id = o.event_id)
		GROUP BY p.key ORDER BY p.key`, c.opts.Name, patterns)
	if err != nil {
		return nil, fmt.Errorf("events of new types of consumer %s: %w", c.opts.Name, err)
	}
	return found, nil
}

// admit refuses new types, or notes that the consumer leaves out the events that it has passed over.
// Call it before the new patterns are stored. inFlight has the ids of the events whose calls may still succeed.
func (c *Consumer) admit(ctx context.Context, tx *store.Tx, patterns string, found []newType, inFlight []string) (overtaken, error) {
	s, _, err := c.readState(ctx, tx)
	if err != nil {
		return overtaken{}, err
	}
	for _, t := range found {
		name := typepattern.FromGlob(t.pattern)
		if c.refuses(name) {
			return overtaken{}, c.refuse(name, s.position)
		}
		if err := recordSkip(ctx, tx, c.opts.Name, t.pattern, t.first-1, s.position); err != nil {
			return overtaken{}, err
		}
		if c.opts.Routes[0].target == nil {
			c.opts.Logger.Info("earlier events of a new type are skipped", "type", name, "events", t.events, "through", s.position)
		} else {
			c.opts.Logger.Warn("earlier events of a new type are left out, because the target had already passed them",
				"type", name, "events", t.events, "advice", parked.ResetAdvice(c.opts.Name, t.first))
		}
	}
	return c.admitAhead(ctx, tx, patterns, inFlight)
}

// overtaken is the events of new types that would follow a newer event of their aggregate.
type overtaken struct {
	positions []int64
	since     time.Time // when the earliest of them was appended
}

// selectAhead reads the events from ahead_through down to the cursor of consumer ?1, if ?2 are not
// its stored patterns. ?3 has the ids of the events in flight.
var selectAhead = `SELECT o.position, o.type, o.aggregate_type, o.aggregate_id, o.created_at,
		o.event_id IN (SELECT value FROM json_each(?3)) OR ` + parked.WasAccepted + `, ` + parked.IsParked + `,
		` + stored.Takes("o.type", "?2") + ` AND NOT ` + stored.Takes("o.type", "c.types") + ` AND NOT ` + parked.IsPassed + `
	FROM outlog_consumers c CROSS JOIN outbox o
	WHERE c.name = ?1 AND c.types <> ?2 AND o.position > c.position AND o.position <= c.ahead_through ORDER BY o.position DESC`

// admitAhead keeps the order for the events of new types after the cursor. One that was overtaken is
// left out. One that precedes a parked event is parked too, because that one may be due before the log is read.
func (c *Consumer) admitAhead(ctx context.Context, tx *store.Tx, patterns string, inFlight []string) (out overtaken, err error) {
	var first []int64
	var refusal error
	newerSent, newerParked := map[outbox.Aggregate]bool{}, map[outbox.Aggregate]bool{}
	err = tx.Scan(ctx, selectAhead, []any{c.opts.Name, patterns, jsonList(append([]string{}, inFlight...))}, func(v []driver.Value) bool {
		text := func(i int) string { s, _ := v[i].(string); return s }
		number := func(i int) int64 { n, _ := v[i].(int64); return n }
		position, eventType := number(0), text(1)
		a := outbox.Aggregate{Type: text(2), ID: text(3)}
		isNew := number(7) == 1
		switch {
		case number(5) == 1:
			newerSent[a] = true
		case number(6) == 1:
			newerParked[a] = true
		case isNew && newerSent[a] && c.refuses(eventType):
			refusal = c.refuse(eventType, position)
		case isNew && newerSent[a]:
			out.positions = append(out.positions, position)
			if at := time.UnixMicro(number(4)); out.since.IsZero() || at.Before(out.since) {
				out.since = at
			}
		case isNew && newerParked[a]:
			first = append(first, position)
		}
		return refusal == nil
	})
	if err != nil || refusal != nil {
		return overtaken{}, cmp.Or(err, refusal)
	}
	if err := c.queue.LeaveOut(ctx, tx, out.positions); err != nil {
		return overtaken{}, err
	}
	return out, c.queue.ParkBehind(ctx, tx, first) // the caller releases them
}

// warnOfOvertaken logs the events that were left out.
func (c *Consumer) warnOfOvertaken(o overtaken) {
	if len(o.positions) == 0 {
		return
	}
	advice := fmt.Sprintf("a reset to position %d handles them, and all later events again", slices.Min(o.positions)-1)
	if !c.routes.hasApply {
		advice = parked.ResendAdvice(c.opts.Name, o.since)
	}
	c.opts.Logger.Warn("events of a new type are left out, because a newer event of their aggregate was sent", "events", len(o.positions), "advice", advice)
}

// refuses reports whether the consumer may not leave out events of a new type. Types of DoAny are never refused.
func (c *Consumer) refuses(eventType string) bool {
	_, one := c.routes.one[eventType]
	return one && c.opts.NewTypes != FromNow
}

// refuse names only ways out that the consumer has.
func (c *Consumer) refuse(eventType string, position int64) error {
	reset := ""
	if c.opts.Clear != nil {
		reset = "reset it to handle them, "
	}
	return fmt.Errorf("%w: consumer %s has passed over events of type %s at or below position %d: %sset NewTypes: FromNow to leave them out, or handle the type in a consumer of another name",
		ErrNewTypes, c.opts.Name, eventType, position, reset)
}
