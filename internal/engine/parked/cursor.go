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

// This file has what a dispatcher reads and writes for many events at once. Its cursor stops before
// the first event that is neither finished nor parked, so events after the cursor, up to
// outlog_consumers.ahead_through, may have rows in the inbox or here.

// Scanner is a private.ReadPool or a *store.Tx.
type Scanner interface {
	Scan(ctx context.Context, query string, args []any, row func([]driver.Value) bool) error
}

// valueAs returns a value of the driver, or the zero value if it has another type.
func valueAs[T any](v driver.Value) T {
	t, _ := v.(T)
	return t
}

// ConsumerRow is a consumer's row, with what follows from its parked events.
type ConsumerRow struct {
	Position, AheadThrough int64
	Generation             int64 // from 1, raised by every reset; 0 if there is no row
	CreatedAt              int64
	Checkpoint             int64
	BackoffResetAt         int64 // a change ends a back-off
	LastLateID             int64 // changes when a mirror receives an event below others
	LastSuccessionID       int64 // changes when a new tenant takes the name of a removed one
	Paused                 bool  // see Queue.Paused
	AnyParked              bool
	DueAt                  time.Time // as of NextDue
	ReleaseRequestedUntil  int64     // if it is in the future, a command waits for a running row; see AskBack
}

// ReadConsumerRow reads the consumer's row.
func (q Queue) ReadConsumerRow(ctx context.Context, from Scanner) (row ConsumerRow, err error) {
	err = from.Scan(ctx, selectConsumerRow, []any{q.Consumer, q.Types, q.ExcludeTypes}, func(v []driver.Value) bool {
		row = ConsumerRow{Position: valueAs[int64](v[0]), AheadThrough: valueAs[int64](v[1]), Generation: valueAs[int64](v[2]), CreatedAt: valueAs[int64](v[3]),
			Checkpoint: valueAs[int64](v[4]), BackoffResetAt: valueAs[int64](v[5]), LastLateID: valueAs[int64](v[6]), Paused: v[7] != int64(0),
			AnyParked: v[8] != int64(0), DueAt: q.dueTime(v[9]), ReleaseRequestedUntil: valueAs[int64](v[10]), LastSuccessionID: valueAs[int64](v[11])}
		return true
	})
	return row, err
}

var selectConsumerRow = `SELECT position, ahead_through, generation, created_at, checkpoint, nudged_at, (SELECT max(id) FROM outlog_late), ` + isPaused + `,
	EXISTS (SELECT 1 FROM outlog_parked WHERE consumer = ?1), (` + selectNextDue + `),
	(SELECT max(next_attempt_at) FROM outlog_parked WHERE consumer = ?1 AND state = 'running'),
	(SELECT max(id) FROM outlog_successions) FROM outlog_consumers WHERE name = ?1`

const isPaused = `(paused OR EXISTS (SELECT 1 FROM outlog_requests WHERE consumer = ?1 AND done_at = 0))`

// PauseLatency is the time after a pause has committed within which a call may still begin.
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

// ChangePauseReason gives a pause that has one reason another, and reports whether there was such a pause.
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

// IsPaused reports whether no call may begin. An operator pauses a consumer, and so does a reset
// until it is carried out.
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

// Conditions on the event o of the log, for consumer ?1. "> 0" keeps SQLite from making a join of an EXISTS.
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

// BlockedReason is why a blocked event waits.
const BlockedReason = "waits for an earlier event of its aggregate"

// ParkBlocked parks the events at some positions as blocked. The caller must call Next or Reserve for
// each of their aggregates.
func (q Queue) ParkBlocked(ctx context.Context, tx *store.Tx, positions []int64) error {
	return execForList(ctx, tx, positions, `INSERT OR FAIL INTO outlog_parked (consumer, event_id, position, aggregate_type, aggregate_id, state, last_error, parked_at)
		SELECT ?1, event_id, position, aggregate_type, aggregate_id, 'blocked', '`+BlockedReason+`', ?3 FROM json_each(?2) j CROSS JOIN outbox ON position = j.value
		WHERE true ON CONFLICT DO NOTHING`, q.Consumer, tx.Now().UnixMicro())
}

// execForList runs a statement for consumer ?1 with a list as the JSON array ?2, unless the list is empty.
func execForList[T string | int64](ctx context.Context, tx *store.Tx, list []T, statement, consumer string, more ...any) error {
	if len(list) == 0 {
		return nil
	}
	_, err := tx.ExecContext(ctx, statement, append([]any{consumer, jsonOf(list)}, more...)...)
	return err
}

// Finish writes the inbox rows of the events at some positions, and deletes the parked rows of those
// that had one. The caller must call Next or Reserve for the aggregates of these.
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

// ResendAdvice says how to send the overtaken events of a consumer, of which the earliest was appended at since.
func ResendAdvice(consumer string, since time.Time) string {
	return fmt.Sprintf("`outlog resend --target %s --since %s --yes` sends them, and the newer events again, in order", human.Word(consumer), since.UTC().Format(time.RFC3339))
}

// ResetAdvice says how to send a target the events that it has passed over, of which the first has this position.
func ResetAdvice(target string, first int64) string {
	return fmt.Sprintf("`outlog targets reset %s --to %d` sends them, and all later events again, in order", human.Word(target), first-1)
}

// SkipOvertaken finishes the events at some positions as Overtaken.
func (q Queue) SkipOvertaken(ctx context.Context, tx *store.Tx, positions []int64) error {
	return execForList(ctx, tx, positions, insertInbox, q.Consumer, Overtaken)
}

// Reserve marks blocked events as running, so that they and the events behind them stay as they are.
func (q Queue) Reserve(ctx context.Context, tx *store.Tx, eventIDs []string) error {
	return execForList(ctx, tx, eventIDs, `UPDATE outlog_parked SET state = 'running', started_at = ?3, last_error = iif(failed_at = 0, '', last_error)
		WHERE `+isListed+` AND +state = 'blocked'`, q.Consumer, tx.Now().UnixMicro())
}

// Release makes running events due, or keeps the time that AskBack has set. The caller must call Next
// for their aggregates.
func (q Queue) Release(ctx context.Context, tx *store.Tx, eventIDs []string) error {
	return execForList(ctx, tx, eventIDs, `UPDATE outlog_parked SET state = 'retrying', alone = 0,
		next_attempt_at = iif(next_attempt_at > ?4, next_attempt_at, ?3), delay_us = iif(next_attempt_at > ?4, delay_us, 0)
		WHERE `+isListed+` AND +state = 'running'`, q.Consumer, q.dueCutoff(tx.Now()).UnixMicro(), tx.Now().UnixMicro())
}

// Running returns the events that are marked as running.
func (q Queue) Running(ctx context.Context, reader store.Querier) ([]Item, error) {
	return queryItems(ctx, reader, `k.consumer = ?1 AND k.state = 'running' AND `+matchesTypes("k", "?2", "?3"), q.Consumer, q.Types, q.ExcludeTypes)
}

// Load reads a parked event's row of the log, with its corrected payload if it has one. The headers of a
// changed event are damage.Changed.
func (q Queue) Load(ctx context.Context, reader store.Querier, event *outbox.Record) error {
	var corrected any
	v, err := damage.ScanEvent(reader.QueryRowContext(ctx, `SELECT `+eventColumns+` FROM outbox o WHERE position = ?2`, q.Consumer, event.Position), &corrected)
	if err != nil {
		return err
	}
	stored := recordOf(v, corrected)
	if stored.RawHeaders == damage.Changed { // its aggregate may be what has changed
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
	r := outbox.Record{Position: valueAs[int64](v[0]), EventID: valueAs[string](v[1]), AggregateType: valueAs[string](v[2]), AggregateID: valueAs[string](v[3]),
		AggregateVersion: valueAs[int64](v[4]), Previous: valueAs[int64](v[5]), Type: valueAs[string](v[6]), SchemaVersion: int(valueAs[int64](v[7])),
		ContentType: valueAs[string](v[8]), Payload: valueAs[[]byte](v[9]), RawHeaders: valueAs[string](v[10]), CreatedAt: time.UnixMicro(valueAs[int64](v[11])).UTC()}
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
			event = &outbox.Record{Position: valueAs[int64](v[0]), AggregateType: valueAs[string](v[2]), AggregateID: valueAs[string](v[3])}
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
