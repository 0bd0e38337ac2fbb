package outbox

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"strings"

	"outlog/internal/base/relayrow"
	"outlog/store"
)

// A mirror is a copy of another log, which package mirror fills from that log's stream. It has the
// original's id, positions, versions and times, so all code that reads a log works on it. A
// database is a mirror if it has a relayrow.Mirror, which is its stream cursor.
//
// A mirror must accept positions and versions as they arrive. It may begin in the middle of an
// aggregate. And an event that the original's relay had parked arrives late, after events with
// higher positions. So a mirror has its own triggers, which accept only the event that the cursor
// points to.
//
// A late event is linked into its aggregate's history (see linkLateEvent). It also gets a row in
// outlog_late, so that a Reader that has passed its position still finds it.

// ErrMirror is returned by Append and Open when the database is a mirror, which is a
// read-only copy of another log. The caller should append to the original log.
//
// OpenMirror returns ErrMirror when the database already holds a different log. The
// caller should give each mirror its own database.
var ErrMirror = errors.New("a mirror accepts events only from its stream")

// Place is a mirror's cursor in the stream. It identifies the message that the mirror
// read last.
type Place struct {
	// EventID is the id of the event in the message that the mirror read last. It is ""
	// if the mirror has read no message.
	EventID string
	Seq     uint64
}

// OpenMirror opens db as a mirror, which is a copy of the log with the given id. It turns
// an empty database into a mirror. Append on the result returns ErrMirror.
//
// For packages mirror and node of this module.
func OpenMirror(ctx context.Context, db *store.DB, logID string) (*Log, error) {
	err := db.Update(ctx, func(tx *store.Tx) error {
		if err := becomeMirror(ctx, tx, logID); err != nil {
			return err
		}
		if err := installMirrorTriggers(ctx, tx); err != nil {
			return err
		}
		return linkAllLateEvents(ctx, tx)
	})
	if err != nil {
		return nil, fmt.Errorf("open %s as a mirror of log %s: %w", db.Path(), logID, err)
	}
	return OpenReader(ctx, db)
}

// becomeMirror turns an unused database into a mirror of a log. It does nothing if the database
// already mirrors that log, and returns ErrMirror in all other cases.
func becomeMirror(ctx context.Context, tx *store.Tx, logID string) error {
	const query = `SELECT
			log_id,
			` + relayrow.IsMirrorSQL + `,
			pruned_through > 0
				OR EXISTS (SELECT 1 FROM outbox)
				OR EXISTS (SELECT 1 FROM outlog_relay WHERE token > 0)
				OR EXISTS (SELECT 1 FROM outlog_consumers)
		FROM outlog_meta`

	var currentID string
	var isMirror, isUsed bool
	if err := tx.QueryRowContext(ctx, query).Scan(&currentID, &isMirror, &isUsed); err != nil {
		return err
	}

	switch {
	case isMirror && currentID == logID:
		return nil
	case isMirror:
		return fmt.Errorf("%w: this database mirrors log %s; give each mirror its own database", ErrMirror, currentID)
	case isUsed:
		return fmt.Errorf("%w: this database holds a log of its own, %s; a mirror needs an empty database",
			ErrMirror, currentID)
	}

	if _, err := tx.ExecContext(ctx, `UPDATE outlog_meta SET log_id = ?`, logID); err != nil {
		return err
	}
	return relayrow.CreateMirror(ctx, tx)
}

// mirrorTriggers replace the log's triggers of the same names. Their text is compared with the
// stored schema.
var mirrorTriggers = map[string]string{
	"outbox_before_insert": `CREATE TRIGGER outbox_before_insert BEFORE INSERT ON outbox
BEGIN
    SELECT RAISE(ABORT, 'outlog: this database is a mirror: append to the log that it mirrors')
     WHERE NEW.event_id IS NOT (SELECT event_id FROM outlog_relay WHERE name = 'mirror');
    SELECT RAISE(ABORT, 'outlog: this event_id is already in the log')
     WHERE EXISTS (SELECT 1 FROM outbox WHERE event_id = NEW.event_id OR position = NEW.position);
END`,
	"outbox_after_insert": `CREATE TRIGGER outbox_after_insert AFTER INSERT ON outbox
BEGIN
    INSERT INTO outlog_aggregates (aggregate_type, aggregate_id, version, last_position)
    VALUES (NEW.aggregate_type, NEW.aggregate_id, NEW.aggregate_version, NEW.position)
    ON CONFLICT (aggregate_type, aggregate_id) DO UPDATE SET version = excluded.version, last_position = excluded.last_position
     WHERE excluded.last_position > last_position;
    INSERT INTO outlog_late (position, head) SELECT NEW.position, position FROM outlog_relay WHERE name = 'mirror' AND position > NEW.position;
END`,
	"outbox_no_update": `CREATE TRIGGER outbox_no_update BEFORE UPDATE ON outbox
WHEN (NEW.position, NEW.event_id, NEW.aggregate_type, NEW.aggregate_id, NEW.aggregate_version, NEW.type, NEW.schema_version, NEW.content_type, NEW.payload, NEW.headers, NEW.created_at)
  IS NOT (OLD.position, OLD.event_id, OLD.aggregate_type, OLD.aggregate_id, OLD.aggregate_version, OLD.type, OLD.schema_version, OLD.content_type, OLD.payload, OLD.headers, OLD.created_at)
BEGIN
    SELECT RAISE(ABORT, 'outlog: the log is append-only');
END`,
}

// installMirrorTriggers creates those of the mirror's triggers that are missing or different. It
// runs at every open, because a migration may have replaced them.
func installMirrorTriggers(ctx context.Context, tx *store.Tx) error {
	const query = `SELECT sql FROM sqlite_schema WHERE type = 'trigger' AND name = ?`

	for name, definition := range mirrorTriggers {
		var storedDefinition string
		if _, err := store.Found(tx.QueryRowContext(ctx, query, name), &storedDefinition); err != nil {
			return err
		}
		if strings.TrimSpace(storedDefinition) == definition {
			continue
		}

		if _, err := tx.ExecContext(ctx, `DROP TRIGGER IF EXISTS `+name+`; `+definition); err != nil {
			return err
		}
	}
	return nil
}

// Known is the result of comparing an incoming event with a mirror's log. The mirror uses
// it to detect duplicates, gaps and conflicts.
type Known struct {
	// Place is the mirror's cursor in the stream.
	Place
	// Head is the highest position that the mirror has ever had.
	Head int64
	// Pruned is the position up to which retention may have deleted the mirror's events.
	Pruned int64
	// Newer reports whether the incoming event is newer than every event that retention
	// has deleted from the mirror.
	Newer bool
	// Ahead reports whether the incoming event has a higher aggregate version than the
	// mirror has for that aggregate.
	Ahead bool
	// Holds is the id of the mirror's event at the incoming event's position, or "" if
	// that position is free.
	Holds string
	// HeldAt is the position at which the mirror already stores the incoming event, or 0
	// if the mirror does not have the event.
	HeldAt int64
	// Before reports whether the incoming event follows without a gap. It is true if the
	// preceding event is in the mirror, was deleted by retention, or was skipped on
	// purpose.
	Before bool
}

// Known compares the incoming event r with the mirror's log. prev is the position of the
// event before r on the stream.
//
// For package mirror of this module.
func (l *Log) Known(ctx context.Context, tx *store.Tx, r *Record, prev int64) (known Known, err error) {
	const query = `SELECT
			r.event_id,
			r.stream_seq,
			max(r.position, m.pruned_through) AS head,
			m.pruned_through,
			m.pruned_created_at,
			coalesce((SELECT version FROM outlog_aggregates WHERE aggregate_type = ?4 AND aggregate_id = ?5), 0),
			coalesce((SELECT event_id FROM outbox WHERE position = ?1), '') AS holds,
			coalesce((SELECT position FROM outbox WHERE event_id = ?2), 0) AS held_at,
			?3 <= m.pruned_through
				OR EXISTS (SELECT 1 FROM outbox WHERE position = ?3)
				OR EXISTS (
					SELECT 1 FROM outlog_skips
					WHERE consumer = 'relay' AND ?3 > after_position AND ?3 <= through_position
				) AS follows_without_gap
		FROM outlog_relay r, outlog_meta m
		WHERE r.name = 'mirror'`

	var prunedCreatedAt, lastVersion int64
	row := tx.QueryRowContext(ctx, query, r.Position, r.EventID, prev, r.AggregateType, r.AggregateID)
	err = row.Scan(&known.EventID, &known.Seq, &known.Head, &known.Pruned, &prunedCreatedAt, &lastVersion,
		&known.Holds, &known.HeldAt, &known.Before)

	known.Ahead = r.AggregateVersion > lastVersion
	known.Newer = r.CreatedAt.UnixMicro() > prunedCreatedAt
	return known, err
}

// Place returns the mirror's cursor in the stream. begun is false until the mirror has
// read a message or BeginBehind was called.
func (l *Log) Place(ctx context.Context) (p Place, begun bool, err error) {
	cursor, isMirror, err := relayrow.ReadMirror(ctx, l.reader)
	if err != nil {
		return p, false, err
	}
	if !isMirror {
		return p, false, sql.ErrNoRows
	}

	// After BeginBehind on an empty stream, the sequence is still 0.
	return Place{EventID: cursor.EventID, Seq: cursor.StreamSeq}, cursor.StreamSeq > 0 || cursor.HasSkipped, nil
}

// Pass moves the mirror's stream cursor to p, without storing an event.
//
// For package mirror of this module.
func (l *Log) Pass(ctx context.Context, tx *store.Tx, p Place) error {
	return relayrow.MoveMirror(ctx, tx, p.EventID, p.Seq, 0 /* position */)
}

// Import copies the event r into the mirror, at the position that r has in the original
// log. It also moves the mirror's stream cursor to p. It costs three statements.
//
// For package mirror of this module.
func (l *Log) Import(ctx context.Context, tx *store.Tx, r *Record, p Place) error {
	// The cursor moves first, because the triggers accept only the event that it points to.
	if err := relayrow.MoveMirror(ctx, tx, p.EventID, p.Seq, r.Position); err != nil {
		return err
	}

	_, aggregateHead, err := readAggregateHead(ctx, tx, r.AggregateType, r.AggregateID)
	if err != nil {
		return err
	}
	const insert = `INSERT INTO outbox (` + recordColumns + `) VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, coalesce(?, x''), ?, ?)`
	_, err = tx.ExecContext(ctx, insert,
		r.Position, r.EventID, r.AggregateType, r.AggregateID, r.AggregateVersion, aggregateHead,
		r.Type, r.SchemaVersion, r.ContentType, r.Payload, r.RawHeaders, r.CreatedAt.UnixMicro())
	if err != nil {
		return err
	}

	isLateInAggregate := aggregateHead > r.Position
	if isLateInAggregate {
		if err := linkLateEvent(ctx, tx, r.Position, aggregateHead); err != nil {
			return err
		}
	}
	tx.Appended(r.Position)
	return nil
}

// linkLateEvent inserts the event at position into its aggregate's history, which is a list linked
// by previous_position. It walks back from laterPosition, which is any later event of the
// aggregate, and reads one row for each event in between.
func linkLateEvent(ctx context.Context, tx *store.Tx, position, laterPosition int64) error {
	const findNeighbours = `
		WITH RECURSIVE chain (at, previous) AS (
			SELECT position, previous_position FROM outbox WHERE position = ?2
			UNION ALL
			SELECT o.position, o.previous_position
			FROM chain CROSS JOIN outbox o ON o.position = chain.previous
			WHERE chain.previous > ?1
		)
		SELECT at, previous FROM chain ORDER BY at LIMIT 1`

	var next, previous int64
	found, err := store.Found(tx.QueryRowContext(ctx, findNeighbours, position, laterPosition), &next, &previous)
	if err != nil {
		return err
	}
	if !found {
		return nil // The later event has been pruned, and the late event will be pruned too.
	}

	// The late event now points to previous, and next points to the late event.
	_, err = tx.ExecContext(ctx, `
		UPDATE outbox
		SET previous_position = CASE position WHEN ?1 THEN ?3 ELSE ?1 END
		WHERE position IN (?1, ?2)`, position, next, previous)
	return err
}

// linkAllLateEvents links the late events that an older release has left out of their aggregates'
// histories. It scans the whole log, at about 0.1 µs for each event.
func linkAllLateEvents(ctx context.Context, tx *store.Tx) error {
	type unlinkedEvent struct{ position, laterPosition int64 }
	scan := func(rows *sql.Rows, event *unlinkedEvent) error {
		return rows.Scan(&event.position, &event.laterPosition)
	}

	const query = `SELECT position, previous_position FROM outbox WHERE previous_position > position`
	events, err := store.All(ctx, tx, scan, query)
	if err != nil {
		return err
	}

	for _, event := range events {
		if err := linkLateEvent(ctx, tx, event.position, event.laterPosition); err != nil {
			return err
		}
	}
	return nil
}

// LeaveOut records that the mirror skips a range of events on purpose. The range is
// after < position <= through.
//
// For package mirror of this module.
func (l *Log) LeaveOut(ctx context.Context, tx *store.Tx, after, through int64) error {
	const query = `
		INSERT INTO outlog_skips (consumer, after_position, through_position, skipped_at)
		VALUES ('relay', ?1, ?2, ?3)
		ON CONFLICT DO UPDATE SET through_position = max(through_position, excluded.through_position)`

	_, err := tx.ExecContext(ctx, query, after, through, tx.Now().UnixMicro())
	return err
}

// BeginBehind sets where an empty mirror starts. The mirror skips the message p and all
// earlier messages. r is the newest event among them, or an empty Record if the stream has
// no messages.
//
// For package mirror of this module.
func (l *Log) BeginBehind(ctx context.Context, tx *store.Tx, r *Record, p Place) error {
	// The skipped events are treated as if they had been pruned.
	const moveHorizon = `UPDATE outlog_meta SET pruned_through = ?, pruned_created_at = ?`
	prunedCreatedAt := max(r.CreatedAt.UnixMicro(), tx.Now().UnixMicro())
	if _, err := tx.ExecContext(ctx, moveHorizon, r.Position, prunedCreatedAt); err != nil {
		return err
	}

	return relayrow.Mirror{Head: r.Position, EventID: p.EventID, StreamSeq: p.Seq, HasSkipped: true}.Save(ctx, tx)
}
