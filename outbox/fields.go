package outbox

import (
	"context"
	"database/sql"
	"encoding/json"
	"fmt"
	"reflect"
	"sync"
	"sync/atomic"

	"outlog/internal/base/shape"
	"outlog/store"
)

// The table outlog_fields has the JSON fields with which each Go type has appended each version of an event type.
// A payload alone does not show them, because it may omit the empty ones. With them, a route notices a renamed field
// (fields_renamed.go), and a handler recognises the event of an earlier release (derive_release.go).

// payloadKind identifies one version of an event type.
type payloadKind struct {
	schemaKey
	version int
}

func (r *Record) payloadKind() payloadKind { return payloadKind{r.schemaKey(), r.SchemaVersion} }

// typedKind is a payloadKind together with the Go type that writes it.
type typedKind struct {
	payloadKind
	goType reflect.Type
}

// shape returns the fields of the type from which the payload was made, or nil.
func (e *preparedEvent) shape() shape.Shape { return shape.Encoded(e.goType) }

// shapeRow is a row of outlog_fields.
type shapeRow struct {
	goType, fields           string
	firstAfter, resumedAfter int64
	shape                    func() shape.Shape // It decodes the column once.
}

// shapeTable is a copy of outlog_fields. Its rows never change.
type shapeTable struct {
	rows   map[payloadKind][]shapeRow // oldest first
	named  map[payloadKind]namedShapes
	lastID int64
}

func decodeShape(fields string) (decoded shape.Shape) {
	_ = json.Unmarshal([]byte(fields), &decoded) // A damaged row has no fields.
	return decoded
}

// readShapes reads the rows of an aggregate type, or all rows if that is "".
func readShapes(ctx context.Context, q store.Querier, aggregateType string) (*shapeTable, error) {
	const columns = `SELECT id, aggregate_type, type, schema_version, go_type, fields, first_after, resumed_after FROM outlog_fields`

	query, args := columns+` ORDER BY id`, []any(nil)
	if aggregateType != "" {
		query, args = columns+` WHERE aggregate_type = ? ORDER BY id`, []any{aggregateType}
	}

	table := &shapeTable{rows: map[payloadKind][]shapeRow{}, named: map[payloadKind]namedShapes{}}
	add := func(rows *sql.Rows, row *shapeRow) error {
		var kind payloadKind
		err := rows.Scan(&table.lastID, &kind.aggregateType, &kind.eventType, &kind.version,
			&row.goType, &row.fields, &row.firstAfter, &row.resumedAfter)
		if err != nil {
			return err
		}

		fields := row.fields
		row.shape = sync.OnceValue(func() shape.Shape { return decodeShape(fields) })
		table.rows[kind] = append(table.rows[kind], *row)
		return nil
	}
	if _, err := store.All(ctx, q, add, query, args...); err != nil {
		return nil, fmt.Errorf("read the fields of payloads: %w", err)
	}

	for kind, rows := range table.rows {
		table.named[kind] = namedShapesOf(rows)
	}
	return table, nil
}

// loadShapes reads the table at the log's start.
func (l *Log) loadShapes(ctx context.Context) (err error) {
	if err := l.reader.QueryRowContext(ctx, `SELECT `+sqlLastPosition).Scan(&l.recorder.headAtStart); err != nil {
		return fmt.Errorf("read the log's sequence: %w", err)
	}
	if l.shapesAtStart, err = readShapes(ctx, l.reader, ""); err != nil {
		return err
	}

	if !l.db.IsRunLog() {
		l.shapes = newShapeCache(l.shapesAtStart, l.recorder.headAtStart, &l.recorder.used)
	}
	return nil
}

// shapeRecorder writes the rows of outlog_fields.
type shapeRecorder struct {
	db          *store.Engine
	headAtStart int64    // The events up to this position may come from another release.
	writes      sync.Map // has a *shapeWrite for each typedKind
	used        usedTypes
}

// shapeWrite follows one row until it is known to be committed. From then on, an append costs no statement for it.
type shapeWrite struct {
	isSettled atomic.Bool // The row is committed, or the type needs none.

	mu                 sync.Mutex
	hasWritten         bool
	wasInUpdate        bool
	commits, rollbacks int64 // store.Engine.TxCounts at the last write
}

// record stores the fields of the Go type from which a new event was made. hasWritten is true if that changed a row.
func (r *shapeRecorder) record(ctx context.Context, tx Execer, event *preparedEvent) (hasWritten bool, err error) {
	if event.goType == nil {
		return false, nil
	}

	kind := typedKind{payloadKind{event.schemaKey(), event.SchemaVersion}, event.goType}
	entry, isKnown := r.writes.Load(kind)
	if !isKnown {
		entry, _ = r.writes.LoadOrStore(kind, new(shapeWrite))
		r.used.add(event.Type, event.goType)
	}
	write := entry.(*shapeWrite)
	if write.isSettled.Load() {
		return false, nil
	}
	if event.shape() == nil {
		write.isSettled.Store(true)
		return false, nil
	}

	write.mu.Lock()
	defer write.mu.Unlock()
	return r.ensureRow(ctx, tx, kind, write)
}

// ensureRow writes a row, unless it still exists. It is settled if it exists after the transaction that wrote it.
func (r *shapeRecorder) ensureRow(ctx context.Context, tx Execer, kind typedKind, write *shapeWrite) (hasWritten bool, err error) {
	commits, rollbacks := r.db.TxCounts()
	if mayBeMissing := !write.wasInUpdate || rollbacks != write.rollbacks; mayBeMissing {
		if hasWritten, err = r.upsert(ctx, tx, kind); err != nil {
			return false, fmt.Errorf("record the payload's fields: %w", err)
		}
	}
	if !hasWritten {
		write.isSettled.Store(!write.hasWritten || commits > write.commits)
		return false, nil
	}

	storeTx, isStoreTx := tx.(interface{ Engine() *store.Engine })
	write.hasWritten = true
	write.wasInUpdate = isStoreTx && storeTx.Engine() == r.db
	write.commits, write.rollbacks = commits, rollbacks
	return true, nil
}

// sqlLastPosition is the last position that was given out, even to a timer or to an event that is pruned.
const sqlLastPosition = `coalesce((SELECT seq FROM sqlite_sequence WHERE name = 'outbox'), 0)`

// upsert adds a row. If it exists, and another has begun since, as after a rollback, it records that its use resumes.
func (r *shapeRecorder) upsert(ctx context.Context, tx Execer, kind typedKind) (hasWritten bool, err error) {
	const query = `
		INSERT INTO outlog_fields AS f (aggregate_type, type, schema_version, go_type, fields, first_after, resumed_after)
		VALUES (?1, ?2, ?3, ?4, ?5, ` + sqlLastPosition + `, ` + sqlLastPosition + `)
		ON CONFLICT DO UPDATE SET resumed_after = excluded.resumed_after
		WHERE f.resumed_after < ?6 AND f.resumed_after < (
			SELECT max(resumed_after) FROM outlog_fields WHERE aggregate_type = ?1 AND type = ?2 AND schema_version = ?3)`

	fields, _ := json.Marshal(shape.Encoded(kind.goType)) // A Shape always encodes.
	count, err := store.Affected(tx.ExecContext(ctx, query,
		kind.aggregateType, kind.eventType, kind.version, shape.TypeName(kind.goType), string(fields), r.headAtStart))
	return count > 0, err
}
