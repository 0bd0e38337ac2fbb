package outbox

import (
	"context"
	"encoding/json"
	"maps"
	"slices"
	"strings"
	"time"

	"outlog/internal/base/derivedid"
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

// These conditions on the event o take the arguments of handlerCall.sqlArgs.
const (
	sqlIsOwn = `o.event_id BETWEEN ?1 AND ?2`

	// sqlIsReplayed holds if o is older than the consumer itself, than a resend of the input (?4), or
	// than a reset to before the input (?5). Ids derive from a consumer's first name (?3). No subquery
	// depends on o, so SQLite runs each once.
	sqlIsReplayed = `(
		o.created_at < (SELECT max(created_at) FROM outlog_consumers WHERE name IN ` + sqlOwnName + `)
		OR o.created_at <= (
			SELECT max(at) FROM outlog_attempts
			WHERE consumer IN ` + sqlOwnName + ` AND event_id = ?4 AND outcome = 'resent')
		OR o.position <= (SELECT max(argument ->> 'head') ` + sqlFromResets + `)
		OR o.created_at < (SELECT max(done_at) ` + sqlFromResets + `)) IS TRUE`

	sqlOwnName    = `(SELECT name FROM outlog_consumers WHERE ?3 IN (name, names ->> 0))`
	sqlFromResets = `
		FROM outlog_requests
		WHERE consumer IN ` + sqlOwnName + ` AND done_at > 0 AND error = ''
			AND (argument ->> 'position' < ?5 OR argument ->> 'to' = 'beginning')`
)

// sqlArgs returns the parameters ?1 to ?5, followed by more.
func (c *handlerCall) sqlArgs(more ...any) []any {
	firstID, lastID := c.ids.Range()
	return append([]any{firstID, lastID, c.ids.Consumer, c.EventID, c.Position}, more...)
}

// findWithdrawnTimers returns the positions of the timers that the handler itself has superseded since
// its last replay. They are outdated for every new event, so they need not be read. A handler that
// polls leaves one with each call.
func (c *handlerCall) findWithdrawnTimers(ctx context.Context, tx Execer) ([]int64, error) {
	const isWithdrawn = sqlIsOwn + `
		AND EXISTS (SELECT 1 FROM outlog_superseded WHERE position = o.position AND by_event_id BETWEEN ?1 AND ?2)
		AND NOT (` + sqlIsReplayed + `)`

	return positionsWhere(ctx, tx, isWithdrawn, c.sqlArgs()...)
}

func (c *handlerCall) isWithdrawnTimer(position int64) bool {
	_, found := slices.BinarySearch(c.withdrawnTimers, position)
	return found
}

// skipOldIDs numbers the next event of some content from an outdated event's position on. Retention may
// have pruned older timers, whose ids must not return, and positions only rise.
func (c *handlerCall) skipOldIDs(content derivedid.ContentHash, outdatedPosition int64) {
	c.nextOccurrence[content] = max(c.nextOccurrence[content], uint64(outdatedPosition))
}

// readOwnEvents returns the events of an aggregate that this call has loaded or appended.
func (c *handlerCall) readOwnEvents(ctx context.Context, tx Execer, aggregate Aggregate) (events []ownEvent, err error) {
	const isSuperseded = `EXISTS (SELECT 1 FROM outlog_superseded WHERE position = o.position)`

	// An Execer can only read single rows, so the events come as one JSON array.
	const query = `
		SELECT json_group_array(json_object(
			'ID', o.event_id,
			'Position', o.position,
			'NotBefore', o.headers ->> 'not_before',
			'IsSuperseded', json(iif(` + isSuperseded + `, 'true', 'false')),
			'IsReplayed', json(iif(` + sqlIsReplayed + `, 'true', 'false'))))
		FROM json_each(?6) ids CROSS JOIN outbox o ON o.event_id = ids.value
		WHERE ` + sqlIsOwn + ` AND o.aggregate_type = ?7 AND o.aggregate_id = ?8 AND json_valid(o.headers)`

	ids := slices.Collect(maps.Keys(c.appendedIDs))
	for _, earlier := range c.loadedEvents {
		ids = append(ids, earlier.ID)
	}
	idsJSON, _ := json.Marshal(ids) // Strings always encode.

	var eventsJSON []byte
	row := tx.QueryRowContext(ctx, query, c.sqlArgs(string(idsJSON), aggregate.Type, aggregate.ID)...)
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
