package outbox

import (
	"context"
	"encoding/json"
	"strings"
	"time"

	"outlog/internal/base/private"
)

// An equal earlier event normally stands for the one that a handler appends again (derive.go). That
// is not enough where the handler supersedes its own timers, which are delayed events: what an event
// does there depends on its time and its order. So on a retry, such an event is stored again unless
// the earlier one still has the same effect.
//
// This only concerns Do handlers. A failure undoes the appends of an Apply handler.

// timerRole is what an event does to the timers of its aggregate.
type timerRole struct {
	notBefore  time.Time // zero unless the event is a timer
	supersedes bool
}

func timerRoleOf(r *Record) timerRole {
	headers, _ := r.Headers() // Damaged headers match no event of a handler.
	notBefore, _ := r.NotBefore()
	return timerRole{notBefore: notBefore, supersedes: headers[private.SupersedesHeader] != ""}
}

func (r timerRole) isTimer() bool { return !r.notBefore.IsZero() }

// ownEvent is the current state of an event that a handler has appended, in this call or an earlier one.
type ownEvent struct {
	ID           string
	Position     int64
	NotBefore    time.Time
	IsSuperseded bool

	// IsReplayed is true if an operator has made the consumer handle its input again since. A replay
	// must not set old timers again.
	IsReplayed bool
}

func (e *ownEvent) isPending(now time.Time) bool { return !e.IsSuperseded && e.NotBefore.After(now) }

// outdatedEvents returns the ids of the earlier events that cannot stand for an equal event, which
// the handler is appending now.
func (c *handlerCall) outdatedEvents(ctx context.Context, tx Execer, event *Record, now time.Time) (map[string]bool, error) {
	role := timerRoleOf(event)
	affectsTimers := role.isTimer() || role.supersedes
	if !affectsTimers || !c.supersedesIn[event.Aggregate()] {
		return nil, nil
	}

	events, err := c.readOwnEvents(ctx, tx, event.Aggregate())
	if err != nil {
		return nil, err
	}

	// A cancellation must withdraw all of the handler's pending timers. A move to an unchanged time
	// must withdraw only those of this call, because the call may be about to repeat the others.
	var lastToWithdraw int64
	for _, own := range events {
		mustWithdraw := role.supersedes && (!role.isTimer() || c.appendedIDs[own.ID])
		if mustWithdraw && own.isPending(now) {
			lastToWithdraw = max(lastToWithdraw, own.Position)
		}
	}

	outdated := map[string]bool{}
	for _, own := range events {
		hasSameEffect := own.Position > lastToWithdraw && own.standsForTimer(role, now)
		outdated[own.ID] = !hasSameEffect && !own.IsReplayed
	}
	return outdated, nil
}

// standsForTimer reports whether e makes the timer of an equal new event unnecessary.
func (e *ownEvent) standsForTimer(role timerRole, now time.Time) bool {
	switch {
	case e.IsSuperseded:
		return false
	case e.NotBefore.Equal(role.notBefore):
		return true
	}
	// The time differs. Without Supersedes, a new timer would fire in addition to a pending one.
	return !role.supersedes && e.isPending(now)
}

// readOwnEvents returns the events of an aggregate that the handler has appended for its input.
func (c *handlerCall) readOwnEvents(ctx context.Context, tx Execer, aggregate Aggregate) (events []ownEvent, err error) {
	// The event o is older than the consumer itself, than a resend of the input (?7), or than a reset
	// to before the input (?3). Ids derive from a consumer's first name (?6).
	const isReplayed = `EXISTS (
		SELECT 1 FROM outlog_consumers c
		WHERE ?6 IN (c.name, c.names ->> 0) AND (
			o.created_at < c.created_at
			OR EXISTS (
				SELECT 1 FROM outlog_attempts
				WHERE consumer = c.name AND event_id = ?7 AND outcome = 'resent' AND at >= o.created_at)
			OR EXISTS (
				SELECT 1 FROM outlog_requests
				WHERE consumer = c.name AND done_at > 0 AND error = ''
					AND (argument ->> 'position' < ?3 OR argument ->> 'to' = 'beginning')
					AND (argument ->> 'head' >= o.position OR done_at > o.created_at))))`
	const isSuperseded = `EXISTS (SELECT 1 FROM outlog_superseded WHERE position = o.position)`

	// An Execer can only read single rows, so the events come as one JSON array.
	const query = sqlWithChain + `
		SELECT json_group_array(json_object(
			'ID', o.event_id,
			'Position', o.position,
			'NotBefore', o.headers ->> 'not_before',
			'IsSuperseded', json(iif(` + isSuperseded + `, 'true', 'false')),
			'IsReplayed', json(iif(` + isReplayed + `, 'true', 'false'))))
		FROM chain CROSS JOIN outbox o ON o.position = chain.at
		WHERE o.event_id BETWEEN ?4 AND ?5 AND json_valid(o.headers)`

	firstID, lastID := c.ids.Range()
	var eventsJSON []byte
	row := tx.QueryRowContext(ctx, query, aggregate.Type, aggregate.ID, c.Position, firstID, lastID, c.ids.Consumer, c.EventID)
	if err := row.Scan(&eventsJSON); err != nil {
		return nil, err
	}
	err = json.Unmarshal(eventsJSON, &events)
	return events, err
}

// recordSupersedes notes an aggregate in which the handler supersedes events.
func (c *handlerCall) recordSupersedes(event *Record) {
	if strings.Contains(event.RawHeaders, private.SupersedesHeader) && timerRoleOf(event).supersedes {
		c.supersedesIn[event.Aggregate()] = true
	}
}
