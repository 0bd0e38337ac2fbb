package restore

import (
	"context"
	"database/sql"
	"slices"
	"time"

	"outlog/internal/base/human"
	"outlog/internal/base/platform"
	"outlog/internal/engine/consumerstate"
	"outlog/internal/maintenance/backups"
	"outlog/store"
)

// outlog deletes a row only once its event is finished. So if an application's file stays, a delayed event whose row is
// gone was delivered, discarded or cancelled after the copy was made. The cancelling row is gone too, so the restored
// log would never learn of it.

// importedFile is a row of intake_sources.
type importedFile struct {
	id     int64
	app    backups.App // its name, path and tenant when the copy was made
	layout string      // as JSON

	deletesRows bool
}

// delayedEvent is a pending timer.
type delayedEvent struct {
	row         int64
	id          string
	description string
}

// discardFinishedDelays makes the staged log skip the delayed events whose rows are gone from the files that stay.
func (r *restorer) discardFinishedDelays(ctx context.Context, db *sql.DB, restored []app) error {
	if !r.source.HasTable(r.delays().table) || !r.source.HasTable("intake_tenants") {
		return nil
	}
	files, err := readImportedFiles(ctx, db)
	if err != nil {
		return err
	}

	var asBackup backups.Manifest
	for _, file := range files {
		asBackup.Apps = append(asBackup.Apps, file.app)
	}
	for _, file := range files {
		path := r.configuredPath(asBackup, file.app)
		isRestored := slices.ContainsFunc(restored, func(a app) bool { return a.path == path })
		if path == "" || isRestored || !file.deletesRows || !platform.Exists(path) {
			continue
		}
		if err := r.discardFinishedDelaysOf(ctx, db, file, path); err != nil {
			return err
		}
	}
	return nil
}

func (r *restorer) discardFinishedDelaysOf(ctx context.Context, db *sql.DB, file importedFile, path string) error {
	waiting, err := r.delays().read(ctx, db, file.id)
	if err != nil {
		return err
	}
	if len(waiting) == 0 {
		return nil
	}

	finished, err := r.withoutRows(ctx, path, file.layout, waiting)
	if err != nil {
		r.printf("  Delayed events that were cancelled since the copy was made may be delivered, because %s cannot be read: %s",
			human.Printable(path), human.Printable(err.Error()))
		return nil
	}
	if len(finished) == 0 {
		return nil
	}

	r.printf("  DISCARDED: %s whose rows have left %s, so they were cancelled or finished since the copy was made:",
		human.Count(int64(len(finished)), "delayed event", "delayed events"), human.Printable(path))
	for _, event := range finished {
		r.printf("    %s %s", event.id, human.Printable(event.description))
	}
	r.printf("  If the application has deleted the rows of reminders that are still wanted, let it write them again.")
	return r.delays().cancel(ctx, db, finished)
}

func readImportedFiles(ctx context.Context, db *sql.DB) ([]importedFile, error) {
	const query = `
		SELECT s.id, s.name, coalesce(t.tenant, ''), s.layout, NOT s.keep
		FROM intake_sources s LEFT JOIN intake_tenants t ON t.source = s.id
		WHERE s.listed`

	return store.All(ctx, db, func(rows *sql.Rows, file *importedFile) error {
		err := rows.Scan(&file.id, &file.app.Path, &file.app.Tenant, &file.layout, &file.deletesRows)
		file.app.Name = file.app.Path
		return err
	}, query)
}

// withoutRows returns the events whose rows outlog has deleted from an application's file.
func (r *restorer) withoutRows(ctx context.Context, path, layout string, events []delayedEvent) ([]delayedEvent, error) {
	var numbers []int64
	for _, event := range events {
		numbers = append(numbers, event.row)
	}

	isDeleted, err := r.opts.Sidecar.DeletedRows(ctx, path, layout, numbers)
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(events, func(e delayedEvent) bool { return !isDeleted[e.row] }), nil
}

// delayStore says how a log keeps its delayed events. The staged copy has not been migrated.
type delayStore struct{ table, selectPending, cancelOne string }

const describeDelayed = `o.type || ' of ' || o.aggregate_type || ' ' || o.aggregate_id || ', due at ' || (o.headers ->> 'not_before')`

func (r *restorer) delays() delayStore {
	if r.source.HasTable("outlog_timers") {
		return delayStore{"outlog_timers", `
			SELECT r.number, o.event_id, ` + describeDelayed + `
			FROM intake_rows r JOIN outlog_timers o ON o.event_id = r.event_id
			WHERE r.source = ? AND o.cancelled_at IS NULL
			ORDER BY r.number`, `
			UPDATE outlog_timers SET cancelled_at = ?2, reason = 'a restore has found that its row was gone' WHERE event_id = ?1`}
	}

	// The event that has cancelled one is unknown, so each names itself.
	return delayStore{"outlog_superseded", `
		SELECT r.number, o.event_id, ` + describeDelayed + `
		FROM intake_rows r JOIN outbox o ON o.position = r.position
		WHERE r.source = ?
			AND CASE WHEN json_valid(o.headers) THEN o.headers ->> 'not_before' END IS NOT NULL
			AND o.position NOT IN (SELECT position FROM outlog_superseded)
			AND (o.position > coalesce(` + consumerstate.LowestCursorSQL + `, 0)
				OR o.position IN (SELECT position FROM outlog_parked WHERE failed_at = 0))
		ORDER BY r.number`, `
		INSERT INTO outlog_superseded SELECT position, event_id, ?2 FROM outbox WHERE event_id = ?1`}
}

func (s delayStore) read(ctx context.Context, db *sql.DB, source int64) ([]delayedEvent, error) {
	scan := func(rows *sql.Rows, e *delayedEvent) error { return rows.Scan(&e.row, &e.id, &e.description) }
	return store.All(ctx, db, scan, s.selectPending, source)
}

func (s delayStore) cancel(ctx context.Context, db *sql.DB, events []delayedEvent) error {
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback()

	for _, event := range events {
		if _, err := tx.ExecContext(ctx, s.cancelOne, event.id, time.Now().UnixMicro()); err != nil {
			return err
		}
	}
	return tx.Commit()
}
