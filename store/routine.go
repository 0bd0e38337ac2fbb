package store

import (
	"context"
	"fmt"
)

// UpdateRoutine is like UpdateLazy, for a write whose loss would only repeat work, such as the record of a delivery.
// A replica may wait with its upload.
func (db *Engine) UpdateRoutine(ctx context.Context, fn func(*Tx) error) error {
	return db.UpdateLazy(ctx, db.AsRoutine(ctx, fn))
}

// AsRoutine returns a callback whose changes count like those of UpdateRoutine.
func (db *Engine) AsRoutine(ctx context.Context, fn func(*Tx) error) func(*Tx) error {
	if hasReplica := db.Gate.CopyWAL != nil; !hasReplica {
		return fn
	}

	return func(tx *Tx) error {
		var before, after int64
		if err := tx.QueryRowContext(ctx, `SELECT total_changes()`).Scan(&before); err != nil {
			return err
		}
		if err := fn(tx); err != nil {
			return err
		}
		if err := tx.QueryRowContext(ctx, `SELECT total_changes()`).Scan(&after); err != nil {
			return err
		}

		db.writer.routineChanges.Add(after - before)
		return nil
	}
}

// selectMark runs on the writer's connection, whose data_version covers all other connections. Its own changes are
// those of rows, of the schema and of the file's header.
const selectMark = `
	SELECT concat_ws(' ', data_version, total_changes() - %d, schema_version, user_version, application_id)
	FROM pragma_data_version, pragma_schema_version, pragma_user_version, pragma_application_id`

// CommitMark returns a text that changes with each change of the file by any process, unless UpdateRoutine has made it.
// It never waits for the writer, so it returns "" during an update.
func (db *Engine) CommitMark(ctx context.Context) string {
	w := db.writer
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.activeCalls > 0 || w.closed {
		return ""
	}

	var mark string
	err := w.withConn(func(conn *conn) (err error) {
		mark, err = conn.queryText(context.WithoutCancel(ctx), fmt.Sprintf(selectMark, w.routineChanges.Load()))
		return err
	})
	if err != nil {
		return ""
	}
	return mark
}

// HasOnlyRoutineSince reports whether all changes after a mark are known to be those of UpdateRoutine.
func (db *Engine) HasOnlyRoutineSince(ctx context.Context, mark string) bool {
	return mark != "" && db.CommitMark(ctx) == mark
}
