package outbox

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"strings"

	"outlog/internal/base/private"
	"outlog/store"
)

// A mirror is a copy of another log, which package mirror fills from that log's stream. It has the
// original's id, positions, versions and times, so all code that reads a log works on it. A database
// is a mirror if outlog_relay has a row named "mirror". That row is the mirror's stream cursor.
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
var ErrMirror = errors.New("a mirror takes its events from the stream alone")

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
		if err := guardMirror(ctx, tx); err != nil {
			return err
		}
		return linkAll(ctx, tx)
	})
	if err != nil {
		return nil, fmt.Errorf("open %s as a mirror of log %s: %w", db.Path(), logID, err)
	}
	return OpenReader(ctx, db)
}

// becomeMirror turns an unused database into a mirror of a log. It does nothing if the database
// already mirrors that log, and returns ErrMirror in all other cases.
func becomeMirror(ctx context.Context, tx *store.Tx, logID string) error {
	var id string
	var is, used bool
	err := tx.QueryRowContext(ctx, `SELECT log_id, `+isMirror+`, pruned_through > 0 OR EXISTS (SELECT 1 FROM outbox)
		OR EXISTS (SELECT 1 FROM outlog_relay WHERE token > 0) OR EXISTS (SELECT 1 FROM outlog_consumers) FROM outlog_meta`).Scan(&id, &is, &used)
	switch {
	case err != nil:
		return err
	case is && id == logID:
		return nil
	case is:
		return fmt.Errorf("%w: this one is of log %s; give the other its own database", ErrMirror, id)
	case used:
		return fmt.Errorf("%w: this database holds a log of its own, %s; a mirror needs an empty one", ErrMirror, id)
	}
	_, err = tx.ExecContext(ctx, `UPDATE outlog_meta SET log_id = ?; INSERT INTO outlog_relay (name) VALUES ('mirror')`, logID)
	return err
}

const isMirror = `EXISTS (SELECT 1 FROM outlog_relay WHERE name = 'mirror')`

// mirrorTriggers replace the log's triggers of the same names. Their text is compared with the
// stored schema.
var mirrorGuards = map[string]string{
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
     WHERE excluded.version > version;
    INSERT INTO outlog_late (position, head) SELECT NEW.position, position FROM outlog_relay WHERE name = 'mirror' AND position > NEW.position;
END`,
	"outbox_no_update": `CREATE TRIGGER outbox_no_update BEFORE UPDATE ON outbox
WHEN (NEW.position, NEW.event_id, NEW.aggregate_type, NEW.aggregate_id, NEW.aggregate_version, NEW.type, NEW.schema_version, NEW.content_type, NEW.payload, NEW.headers, NEW.created_at)
  IS NOT (OLD.position, OLD.event_id, OLD.aggregate_type, OLD.aggregate_id, OLD.aggregate_version, OLD.type, OLD.schema_version, OLD.content_type, OLD.payload, OLD.headers, OLD.created_at)
BEGIN
    SELECT RAISE(ABORT, 'outlog: the log is append-only');
END`,
}

// installMirrorTriggers creates those of the mirror's triggers that are missing or different. It runs
// at every open, because a migration may have replaced them.
func guardMirror(ctx context.Context, tx *store.Tx) error {
	for name, want := range mirrorGuards {
		var have string
		if _, err := store.Found(tx.QueryRowContext(ctx, `SELECT sql FROM sqlite_schema WHERE type = 'trigger' AND name = ?`, name), &have); err != nil {
			return err
		}
		if strings.TrimSpace(have) == want {
			continue
		}

		if _, err := tx.ExecContext(ctx, `DROP TRIGGER IF EXISTS `+name+`; `+want); err != nil {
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
func (l *Log) Known(ctx context.Context, tx *store.Tx, r *Record, prev int64) (k Known, err error) {
	var newest, version int64
	err = tx.QueryRowContext(ctx, `SELECT r.event_id, r.stream_seq, max(r.position, m.pruned_through), m.pruned_through, m.pruned_created_at,
			coalesce((SELECT version FROM outlog_aggregates WHERE aggregate_type = ?4 AND aggregate_id = ?5), 0),
			coalesce((SELECT event_id FROM outbox WHERE position = ?1), ''), coalesce((SELECT position FROM outbox WHERE event_id = ?2), 0),
			?3 <= m.pruned_through OR EXISTS (SELECT 1 FROM outbox WHERE position = ?3)
				OR EXISTS (SELECT 1 FROM outlog_skips WHERE consumer = 'relay' AND ?3 > after_position AND ?3 <= through_position)
		FROM outlog_relay r, outlog_meta m WHERE r.name = 'mirror'`, r.Position, r.EventID, prev, r.AggregateType, r.AggregateID).
		Scan(&k.EventID, &k.Seq, &k.Head, &k.Pruned, &newest, &version, &k.Holds, &k.HeldAt, &k.Before)

	k.Ahead = r.AggregateVersion > version
	k.Newer = r.CreatedAt.UnixMicro() > newest
	return k, err
}

// Place returns the mirror's cursor in the stream. begun is false until the mirror has
// read a message or BeginBehind was called.
func (l *Log) Place(ctx context.Context) (p Place, begun bool, err error) {
	err = private.Reader(l.db).QueryRowContext(ctx, `SELECT event_id, stream_seq, stream_seq > 0 OR token > 0 FROM outlog_relay WHERE name = 'mirror'`).
		Scan(&p.EventID, &p.Seq, &begun)
	return p, begun, err
}

// Pass moves the mirror's stream cursor to p, without storing an event.
//
// For package mirror of this module.
func (l *Log) Pass(ctx context.Context, tx *store.Tx, p Place) error {
	_, err := tx.ExecContext(ctx, `UPDATE outlog_relay SET event_id = ?, stream_seq = ? WHERE name = 'mirror'`, p.EventID, int64(p.Seq))
	return err
}

// Import copies the event r into the mirror, at the position that r has in the original
// log. It also moves the mirror's stream cursor to p. It costs three statements.
//
// For package mirror of this module.
func (l *Log) Import(ctx context.Context, tx *store.Tx, r *Record, p Place) error {
	if _, err := tx.ExecContext(ctx, `UPDATE outlog_relay SET position = max(position, ?), event_id = ?, stream_seq = ? WHERE name = 'mirror'`,
		r.Position, p.EventID, int64(p.Seq)); err != nil {
		return err
	}
	_, previous, err := lastOf(ctx, tx, r.AggregateType, r.AggregateID)
	if err != nil {
		return err
	}
	_, err = tx.ExecContext(ctx, `INSERT INTO outbox (`+columns+`) VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, coalesce(?, x''), ?, ?)`,
		r.Position, r.EventID, r.AggregateType, r.AggregateID, r.AggregateVersion, previous,
		r.Type, r.SchemaVersion, r.ContentType, r.Payload, r.RawHeaders, r.CreatedAt.UnixMicro())
	if err != nil {
		return err
	}
	if previous > r.Position {
		err = link(ctx, tx, r.Position, previous)
	}
	if err == nil {
		tx.Appended(r.Position)
	}
	return err
}

// link puts a late event between its aggregate's events before and after it. Its row
// names a later one as its previous. Cost: a row read for each event in between.
func link(ctx context.Context, tx *store.Tx, position, later int64) error {
	var next, previous int64
	found, err := store.Found(tx.QueryRowContext(ctx, `
WITH RECURSIVE chain (at, previous) AS (
	SELECT position, previous_position FROM outbox WHERE position = ?2
	UNION ALL
	SELECT o.position, o.previous_position FROM chain CROSS JOIN outbox o ON o.position = chain.previous WHERE chain.previous > ?1
)
SELECT at, previous FROM chain ORDER BY at LIMIT 1`, position, later), &next, &previous)
	if err != nil {
		return err
	}
	if !found { // pruned, as this one will be
		return nil
	}
	_, err = tx.ExecContext(ctx, `UPDATE outbox SET previous_position = CASE position WHEN ?1 THEN ?3 ELSE ?1 END WHERE position IN (?1, ?2)`, position, next, previous)
	return err
}

// linkAll puts those events into their aggregates' histories that an earlier version of
// this package left out. Cost: it reads the log, about 0.1 µs for each event.
func linkAll(ctx context.Context, tx *store.Tx) error {
	late, err := store.All(ctx, tx, func(rows *sql.Rows, at *[2]int64) error { return rows.Scan(&at[0], &at[1]) },
		`SELECT position, previous_position FROM outbox WHERE previous_position > position`)
	for _, at := range late {
		if err == nil {
			err = link(ctx, tx, at[0], at[1])
		}
	}
	return err
}

// LeaveOut records that the mirror skips a range of events on purpose. The range is
// after < position <= through.
//
// For package mirror of this module.
func (l *Log) LeaveOut(ctx context.Context, tx *store.Tx, after, through int64) error {
	_, err := tx.ExecContext(ctx, `INSERT INTO outlog_skips (consumer, after_position, through_position, skipped_at) VALUES ('relay', ?1, ?2, ?3)
		ON CONFLICT DO UPDATE SET through_position = max(through_position, excluded.through_position)`, after, through, tx.Now().UnixMicro())
	return err
}

// BeginBehind sets where an empty mirror starts. The mirror skips the message p and all
// earlier messages. r is the event in that message, or an empty Record if the stream has
// no messages.
//
// For package mirror of this module.
func (l *Log) BeginBehind(ctx context.Context, tx *store.Tx, r *Record, p Place) error {
	newest := max(r.CreatedAt.UnixMicro(), tx.Now().UnixMicro())
	if _, err := tx.ExecContext(ctx, `UPDATE outlog_meta SET pruned_through = ?, pruned_created_at = ?`, r.Position, newest); err != nil {
		return err
	}
	_, err := tx.ExecContext(ctx, `UPDATE outlog_relay SET position = ?, event_id = ?, stream_seq = ?, token = 1 WHERE name = 'mirror'`, r.Position, p.EventID, int64(p.Seq))
	return err
}
