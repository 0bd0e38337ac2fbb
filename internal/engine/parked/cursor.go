package parked

import (
	"context"
	"database/sql/driver"
	"errors"
	"fmt"
	"time"

	"outlog/internal/base/damage"
	"outlog/internal/base/human"
	"outlog/internal/base/private"
	"outlog/outbox"
	"outlog/store"
)

// This file reads and writes a consumer's row in outlog_consumers: its cursor and its pause.

// Scanner is a private.ReadPool or a *store.Tx.
type Scanner interface {
	Scan(ctx context.Context, query string, args []any, row func([]driver.Value) bool) error
}

// valueAs returns a value of the driver, or the zero value if it has another type.
func valueAs[T any](v driver.Value) T {
	t, _ := v.(T)
	return t
}

// ConsumerRow is a consumer's row in outlog_consumers, with a summary of its parked events.
type ConsumerRow struct {
	// Position is the cursor. A dispatcher finishes events out of log order, so events after the
	// cursor, up to AheadThrough, may be finished or parked already.
	Position, AheadThrough int64

	Generation int64 // It starts at 1 and rises with each reset. It is 0 if there is no row.
	CreatedAt  int64
	Checkpoint int64 // It is the number of the last checkpoint's record in the ack log.

	// Readers compare these three with their earlier values.
	BackoffResetAt   int64 // It changes with each call of ResetBackoff.
	LastLateID       int64 // It changes when a mirror receives an event out of order.
	LastSuccessionID int64 // It changes when a new tenant takes the name of a removed one.

	Paused    bool // See Queue.IsPaused.
	AnyParked bool
	DueAt     time.Time // See Queue.NextDue.

	// ReleaseRequestedUntil is in the future while a command waits for a running event. See
	// Queue.RequestRelease.
	ReleaseRequestedUntil int64
}

// ReadConsumerRow reads the consumer's row.
func (q Queue) ReadConsumerRow(ctx context.Context, from Scanner) (row ConsumerRow, err error) {
	err = from.Scan(ctx, selectConsumerRow, []any{q.Consumer, q.Types, q.ExcludeTypes}, func(v []driver.Value) bool {
		row = ConsumerRow{
			Position:              valueAs[int64](v[0]),
			AheadThrough:          valueAs[int64](v[1]),
			Generation:            valueAs[int64](v[2]),
			CreatedAt:             valueAs[int64](v[3]),
			Checkpoint:            valueAs[int64](v[4]),
			BackoffResetAt:        valueAs[int64](v[5]),
			LastLateID:            valueAs[int64](v[6]),
			Paused:                v[7] != int64(0),
			AnyParked:             v[8] != int64(0),
			DueAt:                 q.dueTime(v[9]),
			ReleaseRequestedUntil: valueAs[int64](v[10]),
			LastSuccessionID:      valueAs[int64](v[11]),
		}
		return true
	})
	return row, err
}

var selectConsumerRow = `SELECT position, ahead_through, generation, created_at, checkpoint, nudged_at, (SELECT max(id) FROM outlog_late), ` + isPaused + `,
	EXISTS (SELECT 1 FROM outlog_parked WHERE consumer = ?1), (` + selectNextDue + `),
	(SELECT max(next_attempt_at) FROM outlog_parked WHERE consumer = ?1 AND state = 'running'),
	(SELECT max(id) FROM outlog_successions) FROM outlog_consumers WHERE name = ?1`

const isPaused = `(paused OR EXISTS (SELECT 1 FROM outlog_requests WHERE consumer = ?1 AND done_at = 0))`

// PauseLatency is how long after the commit of a pause a request may still begin.
const PauseLatency = 50 * time.Millisecond

// SetPaused pauses or resumes the consumer, and reports whether that is a change. A resume also ends
// a back-off. It writes only columns that a batch does not write, so neither overwrites the other.
func (q Queue) SetPaused(ctx context.Context, tx *store.Tx, paused bool, reason string) (changed bool, err error) {
	n, err := store.Affected(tx.ExecContext(ctx, `UPDATE outlog_consumers SET paused = ?4, paused_at = iif(?4, ?1, 0), paused_reason = ?3, updated_at = ?1
		WHERE name = ?2 AND paused <> ?4`, tx.Now().UnixMicro(), q.Consumer, reason, paused))
	changed = n == 1
	if err != nil {
		return changed, err
	}
	if changed { // the history has the reason of a resume
		_, err = tx.ExecContext(ctx, `UPDATE outlog_consumers SET paused_reason = '' WHERE name = ? AND paused = 0`, q.Consumer)
		err = errors.Join(err, q.RecordActor(ctx, tx, "paused", "resumed"))
	}
	if err != nil {
		return changed, err
	}
	if !paused {
		err = q.ResetBackoff(ctx, tx)
	}
	return changed, err
}

// ChangePauseReason replaces the reason of a pause if that reason is from, and reports whether it did.
func (q Queue) ChangePauseReason(ctx context.Context, tx *store.Tx, from, to string) (changed bool, err error) {
	n, err := store.Affected(tx.ExecContext(ctx, `UPDATE outlog_consumers SET paused_reason = ?3, updated_at = ?4
		WHERE name = ?1 AND paused = 1 AND paused_reason = ?2 AND ?2 <> ?3`, q.Consumer, from, to, tx.Now().UnixMicro()))
	if err != nil {
		return false, err
	}
	if n == 0 {
		return false, nil
	}
	_, err = tx.ExecContext(ctx, `INSERT INTO outlog_attempts (at, outcome, consumer, error) VALUES (?, 'paused', ?, ?)`, tx.Now().UnixMicro(), q.Consumer, to)
	return true, errors.Join(err, q.RecordActor(ctx, tx, "paused"))
}

// IsPaused reports whether an operator has paused the consumer, or a reset is pending. No request
// may begin in either case.
func (q Queue) IsPaused(ctx context.Context, from Scanner) (paused bool, err error) {
	err = from.Scan(ctx, `SELECT `+isPaused+` FROM outlog_consumers WHERE name = ?1`, []any{q.Consumer}, func(v []driver.Value) bool {
		paused = v[0] != int64(0)
		return true
	})
	return paused, err
}

// SaveCursor stores the cursor with the number of its checkpoint.
func (q Queue) SaveCursor(ctx context.Context, tx *store.Tx, position, ahead, checkpoint int64) error {
	_, err := tx.ExecContext(ctx, `UPDATE outlog_consumers SET position = ?, ahead_through = ?, checkpoint = ?, updated_at = ? WHERE name = ?`,
		position, ahead, checkpoint, tx.Now().UnixMicro(), q.Consumer)
	return err
}

// These are SQL conditions on the event o of the log, for consumer ?1. The "> 0" keeps SQLite from
// turning an EXISTS into a join.
const (
	InInbox  = `EXISTS (SELECT 1 FROM outlog_inbox WHERE consumer = ?1 AND event_id = o.event_id) > 0`
	IsParked = `EXISTS (SELECT 1 FROM outlog_parked WHERE consumer = ?1 AND event_id = o.event_id) > 0`
	// WasAccepted holds for an inbox row of an event that was not skipped. A reset that keeps discards writes such rows too.
	WasAccepted = `EXISTS (SELECT 1 FROM outlog_inbox WHERE consumer = ?1 AND event_id = o.event_id AND applied_at NOT IN (0, ` + Overtaken + `)) > 0`
	IsDiscarded = `EXISTS (SELECT 1 FROM outlog_attempts WHERE consumer = ?1 AND event_id = o.event_id AND outcome = 'discarded') > 0`
)

// IsFinishedOrParked is the condition that consumer ?1 has finished or parked the event o of the log.
const IsFinishedOrParked = `(` + InInbox + ` OR ` + IsParked + ` OR ` + IsDiscarded + `)`

// EventFlags is what the tables say about an event after the cursor.
type EventFlags struct {
	FinishedOrParked bool   // it is finished or parked already
	Blocked          bool   // its aggregate has parked events that go first
	CorrectedPayload []byte // a corrected one, or nil
}

// ReadEventFlags returns the notes for the events at positions first to last, by position. Most have none.
func (q Queue) ReadEventFlags(ctx context.Context, db *store.DB, c ConsumerRow, first, last int64) (map[int64]EventFlags, error) {
	notes := map[int64]EventFlags{}
	err := private.Reader(db).Scan(ctx, q.queryText(selectEventFlags), []any{q.Consumer, first, last, c.AheadThrough, c.AnyParked}, func(v []driver.Value) bool {
		notes[valueAs[int64](v[0])] = EventFlags{FinishedOrParked: v[1] == int64(1), Blocked: v[1] == int64(2)}
		return true
	})
	if err != nil {
		return nil, err
	}
	corrected, err := q.CorrectedPayloads(ctx, private.Reader(db), first, last)
	for position, payload := range corrected { // only after a reset
		note := notes[position]
		note.CorrectedPayload = append([]byte{}, payload...)
		notes[position] = note
	}
	return notes, err
}

var selectEventFlags = orderedQueryOf(`SELECT * FROM (SELECT position, CASE
		WHEN ` + InInbox + ` OR position <= ?4 AND (` + IsParked + ` OR ` + IsDiscarded + `) THEN 1
		WHEN ?5 AND aggregate_version > 1 AND EXISTS (` + selectSameAggregate("o") + ` AND e.state IN ('blocked', BLOCKING)) > 0 THEN 2 END AS note
	FROM outbox o WHERE position BETWEEN ?2 AND ?3 LIMIT -1) WHERE note`)

// BlockedReason is stored as the last error of a blocked event.
const BlockedReason = "waits for an earlier event of its aggregate"

// ParkBlocked parks the events at the given positions as blocked. The caller must then call
// UnblockNext or Reserve for each of their aggregates.
func (q Queue) ParkBlocked(ctx context.Context, tx *store.Tx, positions []int64) error {
	return execForList(ctx, tx, positions, `INSERT OR FAIL INTO outlog_parked (consumer, event_id, position, aggregate_type, aggregate_id, state, last_error, parked_at)
		SELECT ?1, event_id, position, aggregate_type, aggregate_id, 'blocked', '`+BlockedReason+`', ?3 FROM json_each(?2) j CROSS JOIN outbox ON position = j.value
		WHERE true ON CONFLICT DO NOTHING`, q.Consumer, tx.Now().UnixMicro())
}

// execForList runs a statement with the consumer as ?1, the list as the JSON array ?2, and more as
// the further arguments. It does nothing if the list is empty.
func execForList[T string | int64](ctx context.Context, tx *store.Tx, list []T, statement, consumer string, more ...any) error {
	if len(list) == 0 {
		return nil
	}
	_, err := tx.ExecContext(ctx, statement, append([]any{consumer, jsonOf(list)}, more...)...)
	return err
}

// Finish writes inbox rows for the positions in sent and skipped, and deletes the parked rows in
// parkedIDs. The caller must then call UnblockNext or Reserve for the aggregates of those rows.
func (q Queue) Finish(ctx context.Context, tx *store.Tx, sent, skipped []int64, parkedIDs []string) error {
	if err := execForList(ctx, tx, sent, insertInbox, q.Consumer, tx.Now().UnixMicro()); err != nil {
		return err
	}
	if err := execForList(ctx, tx, skipped, insertInbox, q.Consumer, 0); err != nil {
		return err
	}
	return execForList(ctx, tx, parkedIDs, `DELETE FROM outlog_parked WHERE `+isListed, q.Consumer)
}

const insertInbox = `INSERT OR FAIL INTO outlog_inbox (consumer, event_id, position, applied_at)
	SELECT ?1, event_id, position, ?3 FROM json_each(?2) j CROSS JOIN outbox ON position = j.value WHERE true ON CONFLICT DO NOTHING`

// Overtaken is outlog_inbox.applied_at of an event that was left out, because its type was added
// after a newer event of its aggregate had been sent.
const Overtaken = "-1"

// ResendAdvice tells an operator how to send a consumer's overtaken events. since is when the
// earliest of them was appended.
func ResendAdvice(consumer string, since time.Time) string {
	return fmt.Sprintf("`outlog resend --target %s --since %s --yes` sends them, and the newer events again, in order",
		human.Word(consumer), since.UTC().Format(time.RFC3339))
}

// ResetAdvice tells an operator how to send the events that a target has skipped, from position
// first on.
func ResetAdvice(target string, first int64) string {
	return fmt.Sprintf("`outlog targets reset %s --to %d` sends them, and all later events again, in order",
		human.Word(target), first-1)
}

// SkipOvertaken finishes the events at some positions as Overtaken.
func (q Queue) SkipOvertaken(ctx context.Context, tx *store.Tx, positions []int64) error {
	return execForList(ctx, tx, positions, insertInbox, q.Consumer, Overtaken)
}

// Reserve marks blocked events as running, because the dispatcher has them in memory. An operator
// then cannot change them or the events behind them.
func (q Queue) Reserve(ctx context.Context, tx *store.Tx, eventIDs []string) error {
	return execForList(ctx, tx, eventIDs, `UPDATE outlog_parked SET state = 'running', started_at = ?3, last_error = iif(failed_at = 0, '', last_error)
		WHERE `+isListed+` AND +state = 'blocked'`, q.Consumer, tx.Now().UnixMicro())
}

// Release gives up the claim on running events. They are due now, or at the time that
// RequestRelease has set. The caller must then call UnblockNext for their aggregates.
func (q Queue) Release(ctx context.Context, tx *store.Tx, eventIDs []string) error {
	return execForList(ctx, tx, eventIDs, `UPDATE outlog_parked SET state = 'retrying', alone = 0,
		next_attempt_at = iif(next_attempt_at > ?4, next_attempt_at, ?3), delay_us = iif(next_attempt_at > ?4, delay_us, 0)
		WHERE `+isListed+` AND +state = 'running'`, q.Consumer, q.dueCutoff(tx.Now()).UnixMicro(), tx.Now().UnixMicro())
}

// Running returns the events that are marked as running.
func (q Queue) Running(ctx context.Context, reader store.Querier) ([]Item, error) {
	return queryItems(ctx, reader, `k.consumer = ?1 AND k.state = 'running' AND `+matchesTypes("k", "?2", "?3"), q.Consumer, q.Types, q.ExcludeTypes)
}

// Load fills in a parked event from the log, with its corrected payload if it has one. If the event
// fails its checksum, its headers are set to damage.Changed.
func (q Queue) Load(ctx context.Context, reader store.Querier, event *outbox.Record) error {
	var corrected any
	v, err := damage.ScanEvent(reader.QueryRowContext(ctx, `SELECT `+eventColumns+` FROM outbox o WHERE position = ?2`, q.Consumer, event.Position), &corrected)
	if err != nil {
		return err
	}

	stored := recordOf(v, corrected)
	if stored.RawHeaders == damage.Changed {
		// The aggregate may be the damaged part, so the event keeps the one from its parked row.
		event.Payload = stored.Payload
		event.RawHeaders = stored.RawHeaders
		event.CreatedAt = stored.CreatedAt
		return nil
	}

	*event = stored
	return nil
}

// eventColumns has the columns of the event o for recordOf, and then its corrected payload for consumer ?1.
const eventColumns = `o.position, o.event_id, o.aggregate_type, o.aggregate_id, o.aggregate_version, o.previous_position,
	o.type, o.schema_version, o.content_type, o.payload, o.headers, o.created_at, o.checksum,
	(SELECT payload FROM outlog_attempts WHERE consumer = ?1 AND event_id = o.event_id AND payload IS NOT NULL ORDER BY id DESC LIMIT 1)`

func recordOf(v []driver.Value, corrected any) outbox.Record {
	damage.Withhold(v)
	r := outbox.Record{
		Position:         valueAs[int64](v[0]),
		EventID:          valueAs[string](v[1]),
		AggregateType:    valueAs[string](v[2]),
		AggregateID:      valueAs[string](v[3]),
		AggregateVersion: valueAs[int64](v[4]),
		Previous:         valueAs[int64](v[5]),
		Type:             valueAs[string](v[6]),
		SchemaVersion:    int(valueAs[int64](v[7])),
		ContentType:      valueAs[string](v[8]),
		Payload:          valueAs[[]byte](v[9]),
		RawHeaders:       valueAs[string](v[10]),
		CreatedAt:        time.UnixMicro(valueAs[int64](v[11])).UTC(),
	}
	if corrected != nil {
		r.Payload = valueAs[[]byte](corrected)
	}
	return r
}

// ScanBlockedAfter yields the events of Following with their payloads. It stops before one that has been tried
// or has changed, and when yield returns false.
func (q Queue) ScanBlockedAfter(ctx context.Context, from Scanner, first *outbox.Record, limit int, yield func(*outbox.Record) bool) error {
	return from.Scan(ctx, q.queryText(selectBlockedEvents), []any{q.Consumer, first.AggregateType, first.AggregateID, first.Position, limit}, func(v []driver.Value) bool {
		event := recordOf(v, v[13])
		return v[14] == int64(1) && event.RawHeaders != damage.Changed && yield(&event)
	})
}

var selectBlockedEvents = orderedQueryOf(`SELECT ` + eventColumns + `, o.position IS NOT NULL AND k.failed_at = 0 AND k.deaths = 0
	FROM outlog_parked k INDEXED BY outlog_parked_aggregate LEFT JOIN outbox o ON o.position = k.position AND o.event_id = k.event_id
	WHERE ` + isBlockedAfter)

// untriedSearchLimit is how many of the newest events are searched for an untried one.
const untriedSearchLimit = 4096

// NewestUnread returns an event after the cursor that may be tried now, or nil. It is the first
// unfinished event of the newest aggregate that has nothing parked. Only its position, id and
// aggregate are set.
func (q Queue) NewestUnread(ctx context.Context, from Scanner, cursor int64, wantsType func(eventType string) bool) (event *outbox.Record, err error) {
	const finished = `(` + InInbox + ` OR ` + IsDiscarded + `)`
	err = from.Scan(ctx, `SELECT position, type, aggregate_type, aggregate_id FROM outbox o WHERE position > max(?2, (SELECT max(position) FROM outbox) - ?3)
		AND NOT EXISTS (`+selectSameAggregate("o")+`)
		AND NOT `+finished+` ORDER BY position DESC`, []any{q.Consumer, cursor, untriedSearchLimit}, func(v []driver.Value) bool {
		if wantsType(valueAs[string](v[1])) {
			event = &outbox.Record{
				Position:      valueAs[int64](v[0]),
				AggregateType: valueAs[string](v[2]),
				AggregateID:   valueAs[string](v[3]),
			}
		}
		return event == nil
	})
	if err != nil {
		return nil, err
	}
	if event == nil {
		return nil, nil
	}
	var previous int64
	err = from.Scan(ctx, `WITH RECURSIVE line (position, previous, type, event_id, finished) AS (
			SELECT position, previous_position, type, event_id, 0 FROM outbox WHERE position = ?3 UNION ALL
			SELECT o.position, o.previous_position, o.type, o.event_id, `+finished+` FROM line JOIN outbox o ON o.position = line.previous
			 WHERE line.previous > ?2 AND line.previous < line.position)
		SELECT * FROM line`, []any{q.Consumer, cursor, event.Position}, func(v []driver.Value) bool {
		previous = valueAs[int64](v[1])
		if wantsType(valueAs[string](v[2])) && v[4] == int64(0) {
			event.Position, event.EventID = valueAs[int64](v[0]), valueAs[string](v[3])
		}
		return true
	})
	if err != nil {
		return nil, err
	}
	if previous > cursor { // a mirror may lack a predecessor
		return nil, nil
	}
	return event, nil
}
