package consumerstate

import (
	"context"
	"database/sql"
	"math"
	"slices"

	"outlog/internal/base/typepattern"
	"outlog/internal/engine/parked"
	"outlog/outbox"
	"outlog/store"
)

// This file reads what each target has done with a reminder. reminder_rules.go draws the conclusions.

// TargetTypes has the type patterns of each target.
type TargetTypes map[string][]string

func (t TargetTypes) takes(target, eventType string) bool { return matchesAny(t[target], eventType) }

// Patterns returns a target's `types` as an entry of TargetTypes. No `types` means all.
func Patterns(types []string) []string {
	if len(types) == 0 {
		return []string{"*"}
	}
	return union(types, nil)
}

func matchesAny(patterns []string, eventType string) bool {
	return len(patterns) > 0 && typepattern.Matcher(patterns...)(eventType)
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
	stateUnsent    reminderState = "unsent"    // unread, waiting, failing, or set aside with its type
	stateInFlight  reminderState = "in flight" // running or leased
	stateDead      reminderState = "dead"      // waiting for an operator
	stateSent      reminderState = "sent"
	stateSentEarly reminderState = "sent early" // by an operator
	stateFiltered  reminderState = "filtered"   // skipped by `when`
	stateCancelled reminderState = "cancelled"  // discarded or skipped by an operator
	stateCleanedUp reminderState = "cleaned up" // discarded while it was set aside

	// stateMaybeSkipped is for a reset from before the target was recorded. Version 0.7 has stored only the
	// skipped range, and not which types the target had then.
	stateMaybeSkipped reminderState = "maybe skipped"
)

// isOfStoredType is the SQL condition that target ?1 last ran with the type of the event o. Unlike a joined
// column, the subquery lets SQLite parse the patterns only once.
var isOfStoredType = matches("o.type", `(SELECT types FROM outlog_consumers WHERE name = ?1)`)

// isInFlightSQL is the condition that the target c is sending a parked event. A kill leaves such rows behind
// until the target's next start.
const isInFlightSQL = `state = 'running' AND c.running AND NOT c.died`

// deliveryStateSQL is the state of the event o at target ?1, whose row is c. It is NULL if that has no delivery.
var deliveryStateSQL = `coalesce(
	(SELECT CASE
			WHEN ` + isInFlightSQL + ` THEN 'in flight'
			WHEN state <> 'dead' OR ` + parked.IsUnrouted + ` THEN 'unsent'
			ELSE 'dead' END
		FROM outlog_parked WHERE consumer = ?1 AND event_id = o.event_id),
	(SELECT CASE
			WHEN applied_at <= 0 THEN 'filtered'
			WHEN applied_at < ` + parked.NotBeforeSQL + ` THEN 'sent early'
			ELSE 'sent' END
		FROM outlog_inbox WHERE consumer = ?1 AND event_id = o.event_id),
	iif(o.position > c.position AND ` + isOfStoredType + ` AND NOT ` + parked.IsDiscarded + `, 'unsent', NULL))`

// endSQL says how a delivery has ended that has no row any more. An operator's cancellation exists only in
// the history, where it outlasts the target.
var endSQL = `coalesce(
	(SELECT CASE
			WHEN ` + parked.EntryIsDiscard + ` THEN iif(` + parked.EntryIsOfSetAside + `, 'cleaned up', 'cancelled')
			WHEN ` + parked.EntryIsSkip + ` OR outcome = 'retried' THEN 'cancelled' END
		FROM outlog_attempts WHERE consumer = ?1 AND event_id = o.event_id AND outcome <> 'failed'
			AND NOT ` + parked.EntryIsDelivery + `
		ORDER BY id DESC LIMIT 1),
	(SELECT CASE
			WHEN ` + isOfStoredType + ` THEN iif(s.type = '', 'cancelled', '')
			WHEN s.type = '' AND s.skipped_at < ?3 THEN 'maybe skipped' END
		FROM outlog_skips s
		WHERE s.consumer = ?1 AND o.position > after_position AND o.position <= through_position
			AND (s.type = '' OR o.type GLOB s.type)),
	iif(o.position > c.start_position AND o.position <= c.inbox_through AND ` + isOfStoredType + `, 'sent', ''))`

// selectReminderStates returns the state at target ?1 of each event in the list of positions ?2. ?3 is when
// the target was first recorded. The LIMIT keeps SQLite from working out each state twice.
var selectReminderStates = `
	SELECT * FROM (
		SELECT j.key, coalesce(` + deliveryStateSQL + `, ` + endSQL + `) AS state
		FROM json_each(?2) j
		CROSS JOIN outbox o ON o.position = j.value
		LEFT JOIN outlog_consumers c ON c.name = ?1
		LIMIT -1)
	WHERE state <> ''`

// stateReader reads the states of reminders at some targets.
type stateReader struct {
	targets    []string
	recordedAt map[string]int64 // see Handovers
}

// newStateReader returns a reader for all targets that the log has or once had.
func newStateReader(ctx context.Context, q store.Querier, handovers Handovers) (r stateReader, err error) {
	const selectTargets = `
		SELECT name FROM outlog_consumers
		UNION SELECT * FROM (` + selectNamesInHistory + `)
		EXCEPT VALUES (?), (?), (?)`

	r.recordedAt = handovers.recordedAt
	r.targets, err = store.All(ctx, q, scanName, selectTargets, parked.Relay, parked.Upstream, parked.InvalidRows)
	return r, err
}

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
	positions := jsonArray(positionsOf(events))

	for _, target := range r.targets {
		scan := func(rows *sql.Rows, index *int) error {
			var state string
			err := rows.Scan(index, &state)
			states[*index][target] = reminderState(state)
			return err
		}
		_, err := store.All(ctx, q, scan, selectReminderStates, target, positions, r.recordedAt[target])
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

// positionsPerScan bounds one query of a scan, so that no snapshot stays open for long.
const positionsPerScan = 10_000

// scanReminders calls visit for each valid and wanted reminder after a position, in log order.
func (r stateReader) scanReminders(
	ctx context.Context, q store.Querier, after int64, wants func(reminder) bool, visit func(reminder, statesByTarget),
) error {
	isWantedReminder := func(event reminder) bool { return event.dueAt != 0 && wants(event) }
	return r.scan(ctx, q, eventRange{after: after, through: math.MaxInt64, condition: isValidReminder}, isWantedReminder, visit)
}

// eventRange selects the events o with after < position <= through that meet an SQL condition.
type eventRange struct {
	after, through int64
	condition      string
	args           []any // from ?3 on
}

// scan calls visit for each wanted event of a range, in log order. It leaves out the events of replaced
// tenants, which are never sent.
func (r stateReader) scan(
	ctx context.Context, q store.Querier, rest eventRange, wants func(reminder) bool, visit func(reminder, statesByTarget),
) error {
	const selectNext = `SELECT position FROM outbox WHERE position > ? AND position <= ? ORDER BY position LIMIT 1`
	selectRange := `
		SELECT ` + reminderColumns + ` FROM outbox o
		WHERE o.position BETWEEN ?1 AND ?2 AND ` + rest.condition + `
		ORDER BY o.position`

	successions, err := parked.ReadSuccessions(ctx, q)
	if err != nil {
		return err
	}

	for {
		var first int64
		found, err := store.Found(q.QueryRowContext(ctx, selectNext, rest.after, rest.through), &first)
		if err != nil {
			return err
		}
		if !found {
			return nil
		}
		rest.after = min(first+positionsPerScan, rest.through)

		events, err := store.All(ctx, q, scanReminder, selectRange, append([]any{first, rest.after}, rest.args...)...)
		if err != nil {
			return err
		}
		events = slices.DeleteFunc(events, func(event reminder) bool {
			return !wants(event) || successions.BelongsToPredecessor(event.record())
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
