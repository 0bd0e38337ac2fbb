package consumerstate

import (
	"context"
	"database/sql"
	"encoding/json"
	"slices"
	"time"

	"outlog/internal/base/typepattern"
	"outlog/internal/engine/parked"
	"outlog/outbox"
	"outlog/store"
)

// A reminder is an event with a not_before. It belongs to its due time, and not to its position, so a
// cursor does not decide who gets it. This file reads what each target has done with a reminder. From that,
// reminder_gain.go decides whether a new target or type gets it, and reminder_left.go whether it is stranded.

// TargetTypes has the type patterns of each configured target. An empty list means all types.
type TargetTypes map[string][]string

func (t TargetTypes) takes(target, eventType string) bool {
	patterns, isConfigured := t[target]
	return isConfigured && typepattern.Matcher(patterns...)(eventType)
}

// StoredTypes returns the types with which each consumer last ran.
func StoredTypes(ctx context.Context, q store.Querier) (TargetTypes, error) {
	types := TargetTypes{}
	_, err := store.All(ctx, q, func(rows *sql.Rows, name *string) error {
		var glob string
		err := rows.Scan(name, &glob)
		types[*name] = append(types[*name], typepattern.FromGlob(glob))
		return err
	}, `SELECT name, value FROM outlog_consumers, json_each(types)`)
	return types, err
}

// reminderState is what one target has done with a reminder. It is empty if the target never had it.
type reminderState string

const (
	statePending   reminderState = "pending" // unread, or parked without a failure
	stateFailing   reminderState = "failing"
	stateSetAside  reminderState = "set aside" // its type was removed
	stateOvertaken reminderState = "overtaken" // see parked.Queue.SetAsideOvertaken
	stateDead      reminderState = "dead"
	stateSent      reminderState = "sent"
	stateSentSince reminderState = "sent since" // sent after the time in question
	stateFiltered  reminderState = "filtered"   // skipped by `when`
	stateCancelled reminderState = "cancelled"  // discarded, skipped or sent early by an operator
	stateCleanedUp reminderState = "cleaned up" // discarded while it was set aside
	stateAbandoned reminderState = "abandoned"  // unfinished at the latest removal of a target
)

func (s reminderState) isUnsent() bool {
	return s == statePending || s == stateFailing || s == stateSetAside || s == stateOvertaken
}

// isOfStoredType is the SQL condition that target ?1 last ran with the type of the event o. Unlike a joined
// column, the subquery lets SQLite parse the patterns only once.
var isOfStoredType = matches("o.type", `(SELECT types FROM outlog_consumers WHERE name = ?1)`)

// selectReminderStates returns the state at target ?1 of each event in the list of positions ?2. ?3 is the
// time in question, and ?4 is the id of the latest removal in the history. A removed target has no row c,
// so only its history tells. The LIMIT keeps SQLite from working out each state twice.
var selectReminderStates = `
	SELECT * FROM (SELECT j.key, coalesce(
		(SELECT CASE
				WHEN state <> 'dead' THEN iif(failed_at > 0, 'failing', 'pending')
				WHEN ` + parked.IsUnrouted + ` THEN 'set aside'
				WHEN ` + parked.IsMissed + ` THEN 'overtaken'
				ELSE 'dead' END
			FROM outlog_parked WHERE consumer = ?1 AND event_id = o.event_id),
		(SELECT CASE WHEN applied_at <= 0 THEN 'filtered' WHEN applied_at > ?3 THEN 'sent since' ELSE 'sent' END
			FROM outlog_inbox WHERE consumer = ?1 AND event_id = o.event_id),
		iif(o.position > c.position AND ` + isOfStoredType + ` AND NOT ` + parked.IsDiscarded + `, 'pending', NULL),
		(SELECT CASE
				WHEN ` + parked.EntryIsDiscard + ` THEN iif(` + parked.EntryIsOfSetAside + `, 'cleaned up', 'cancelled')
				WHEN ` + parked.EntryIsSkip + ` OR outcome = 'retried' THEN 'cancelled'
				WHEN ` + parked.EntryIsDelivery + ` THEN 'sent'
				WHEN ` + parked.EntryIsRemoval + ` AND id > ?4 THEN 'abandoned' END
			FROM outlog_attempts WHERE consumer = ?1 AND event_id = o.event_id AND outcome <> 'failed'
			ORDER BY id DESC LIMIT 1),
		iif(o.position > c.start_position AND ` + isOfStoredType + `, coalesce(
			(SELECT iif(s.type = '', 'cancelled', '') FROM outlog_skips s
				WHERE s.consumer = ?1 AND o.position > after_position AND o.position <= through_position
					AND (s.type = '' OR o.type GLOB s.type)),
			iif(o.position <= c.inbox_through, 'sent', '')), '')) AS state
	FROM json_each(?2) j
	CROSS JOIN outbox o ON o.position = j.value
	LEFT JOIN outlog_consumers c ON c.name = ?1
	LIMIT -1) WHERE state <> ''`

// stateReader reads the states of reminders at all targets that the log has or once had.
type stateReader struct {
	targets       []string
	successors    map[successorPair]bool
	at            time.Time
	lastRemovalID int64
	lastRemovalAt int64 // Unix microseconds, or 0
}

func newStateReader(ctx context.Context, q store.Querier, at time.Time) (r stateReader, err error) {
	const selectTargets = `
		SELECT name FROM outlog_consumers
		UNION SELECT * FROM (SELECT DISTINCT consumer FROM outlog_attempts)
		EXCEPT VALUES (''), (?), (?), (?)`
	const selectLastRemoval = `SELECT id, at` + fromOperatorHistory + ` AND outcome = 'removed' ORDER BY id DESC LIMIT 1`

	r.at = at
	if r.successors, err = readSuccessors(ctx, q); err != nil {
		return r, err
	}
	r.targets, err = store.All(ctx, q, scanName, selectTargets, parked.Relay, parked.Upstream, parked.InvalidRows)
	if err != nil {
		return r, err
	}
	_, err = store.Found(q.QueryRowContext(ctx, selectLastRemoval), &r.lastRemovalID, &r.lastRemovalAt)
	return r, err
}

// fromOperatorHistory selects the entries of the index outlog_attempts_history.
const fromOperatorHistory = `
	FROM outlog_attempts WHERE outcome <> 'failed' AND (outcome <> 'reset' OR event_id = '') AND part_of = 0`

// statesByTarget has the states of one event, without the empty ones.
type statesByTarget map[string]reminderState

// read returns the states of each event.
func (r stateReader) read(ctx context.Context, q store.Querier, events []reminder) ([]statesByTarget, error) {
	if len(events) == 0 {
		return nil, nil
	}

	states := make([]statesByTarget, len(events))
	for i := range states {
		states[i] = statesByTarget{}
	}
	positions, _ := json.Marshal(positionsOf(events)) // Numbers always encode.

	for _, target := range r.targets {
		scan := func(rows *sql.Rows, index *int) error {
			var state string
			err := rows.Scan(index, &state)
			states[*index][target] = reminderState(state)
			return err
		}
		_, err := store.All(ctx, q, scan, selectReminderStates, target, string(positions), r.at.UnixMicro(), r.lastRemovalID)
		if err != nil {
			return nil, err
		}
	}
	return states, nil
}

// reminder is a delayed event, or an event that waits behind one.
type reminder struct {
	position  int64
	eventID   string
	eventType string
	aggregate outbox.Aggregate
	dueAt     int64 // Unix microseconds, or 0 without a not_before
	isLast    bool  // of its aggregate
}

const reminderColumns = `o.position, o.event_id, o.type, o.aggregate_type, o.aggregate_id,
	coalesce(` + parked.NotBeforeSQL + `, 0),
	o.position IS (
		SELECT last_position FROM outlog_aggregates WHERE aggregate_type = o.aggregate_type AND aggregate_id = o.aggregate_id)`

func scanReminder(rows *sql.Rows, r *reminder) error {
	return rows.Scan(&r.position, &r.eventID, &r.eventType, &r.aggregate.Type, &r.aggregate.ID, &r.dueAt, &r.isLast)
}

func (r reminder) record() *outbox.Record {
	return &outbox.Record{Position: r.position, EventID: r.eventID, AggregateID: r.aggregate.ID}
}

func positionsOf(events []reminder) []int64 {
	positions := make([]int64, len(events))
	for i, event := range events {
		positions[i] = event.position
	}
	return positions
}

// isValidReminder is the SQL condition that the event o mentions a not_before, and is not superseded.
const isValidReminder = `iif(` + parked.MentionsNotBefore + `, NOT ` + parked.IsSuperseded + `, false)`

// positionsPerScan bounds one query of scanReminders, so that no snapshot stays open for long.
const positionsPerScan = 10_000

// scanReminders calls visit for each valid reminder of a wanted type after a position, in log order. It
// leaves out the reminders of replaced tenants, which are never sent.
func (r stateReader) scanReminders(
	ctx context.Context, q store.Querier, after int64, wants func(eventType string) bool, visit func(reminder, statesByTarget),
) error {
	const selectNext = `SELECT position FROM outbox WHERE position > ? ORDER BY position LIMIT 1`
	const selectRange = `
		SELECT ` + reminderColumns + ` FROM outbox o
		WHERE o.position BETWEEN ? AND ? AND ` + isValidReminder + `
		ORDER BY o.position`

	successions, err := parked.ReadSuccessions(ctx, q)
	if err != nil {
		return err
	}

	for {
		var first int64
		found, err := store.Found(q.QueryRowContext(ctx, selectNext, after), &first)
		if err != nil {
			return err
		}
		if !found {
			return nil
		}
		after = first + positionsPerScan

		events, err := store.All(ctx, q, scanReminder, selectRange, first, after)
		if err != nil {
			return err
		}
		events = slices.DeleteFunc(events, func(event reminder) bool {
			return event.dueAt == 0 || !wants(event.eventType) || successions.BelongsToPredecessor(event.record())
		})

		states, err := r.read(ctx, q, events)
		if err != nil {
			return err
		}
		for i, event := range events {
			visit(event, states[i])
		}
	}
}

func scanPosition(rows *sql.Rows, position *int64) error { return rows.Scan(position) }

// RecordSkippedReminders notes which reminders a target's reset to a position is about to skip. Unlike the
// skipped range, these records outlast the target and its types.
func RecordSkippedReminders(ctx context.Context, tx *store.Tx, name string, through int64) error {
	query := `
		SELECT o.position FROM outlog_parked k CROSS JOIN outbox o ON o.position = k.position
		WHERE k.consumer = ?1 AND k.state <> 'dead' AND k.position <= ?2 AND ` + isValidReminder + `
		UNION ALL
		SELECT o.position FROM outlog_consumers c CROSS JOIN outbox o
		WHERE c.name = ?1 AND o.position > c.position AND o.position <= ?2 AND ` + isValidReminder + `
			AND ` + isOfStoredType + ` AND NOT ` + parked.IsFinishedOrParked

	positions, err := store.All(ctx, tx, scanPosition, query, name, through)
	if err != nil {
		return err
	}
	return parked.Queue{Consumer: name}.RecordSkipped(ctx, tx, positions)
}
