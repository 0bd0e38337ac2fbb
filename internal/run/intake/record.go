package intake

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"outlog/internal/base/platform"
	"outlog/store"
)

// sourceRecord is a source's row in intake_sources; schema.sql explains each column.
type sourceRecord struct {
	id     int64
	label  string // It goes into the event ids that are made from content.
	layout Layout
	cursor int64 // The number of the last imported row, or 0.

	path         string
	relativePath string // The path from the data directory.
	fileID       string // The platform.FileID of the application's file.
	logFileID    string // The platform.FileID of the log. It differs in a copy of the data directory.
	isActive     bool   // The column listed. It is false once the file has left the settings, or its tenant is removed.
	keepsRows    bool   // remove_rows was false at the last start.

	// awaitedAt is when the intake began to wait for a source that it has never read, in Unix
	// microseconds. Otherwise it is 0 or operatorAsked.
	awaitedAt int64

	// skipThrough is the last number that --from now skips, or skipThroughZero. It is 0 once the
	// skipped rows are in the ledger.
	skipThrough int64

	// Rows that were imported before timesKnownSince (in Unix milliseconds) may have no time in the
	// import history.
	timesKnownSince int64

	legacyThrough int64  // The cursor of format 1. It is 0 once those rows are in the ledger.
	legacyKey     string // The key of the row at that cursor.
	legacyHead    int64  // The last position that format 1 wrote. It is 0 once its events are finished.

	tenancy // readRecords leaves it zero, and loadTenancy fills it.

	// The table and the cursor from before the setting `table` changed. They are not stored.
	formerTable  string
	formerCursor int64
}

// skipThroughZero is the value of skipThrough that skips the numbers up to 0, because 0 skips none.
const skipThroughZero = -1

// needsBackfill reports whether skipped rows or rows of format 1 may still be missing from the
// ledger. The first audit adds them.
func (r *sourceRecord) needsBackfill() bool { return r.skipThrough != 0 || r.legacyThrough != 0 }

// skips reports whether --from now applies to a row that the ledger does not have.
func (r *sourceRecord) skips(number int64) bool {
	return r.skipThrough != 0 && number <= max(r.skipThrough, 0)
}

// readRecords returns the sources that meet a condition, the most recently used first.
func readRecords(ctx context.Context, q store.Querier, where string, args ...any) ([]sourceRecord, error) {
	query := `
		SELECT id, name, relative, label, log_file, key, layout, keep, number,
			awaited_at, skip_through, legacy_through, legacy_head, listed, timed_since, file
		FROM intake_sources
		WHERE ` + where + `
		ORDER BY updated_at DESC`

	records, err := store.All(ctx, q, scanRecord, query, args...)
	if err != nil {
		return nil, fmt.Errorf("read the list of application files: %w", err)
	}
	return records, nil
}

func scanRecord(rows *sql.Rows, r *sourceRecord) error {
	var layout []byte
	err := rows.Scan(&r.id, &r.path, &r.relativePath, &r.label, &r.logFileID, &r.legacyKey, &layout,
		&r.keepsRows, &r.cursor, &r.awaitedAt, &r.skipThrough, &r.legacyThrough, &r.legacyHead,
		&r.isActive, &r.timesKnownSince, &r.fileID)
	if err != nil {
		return err
	}
	if len(layout) == 0 {
		return nil
	}
	return json.Unmarshal(layout, &r.layout)
}

// save replaces the source's row in intake_sources, and assigns an id to a new source. A tenant's
// further fields are stored by saveTenancy.
func (r *sourceRecord) save(ctx context.Context, tx *store.Tx) error {
	if r.id == 0 {
		const nextID = `SELECT coalesce(max(id), 0) + 1 FROM intake_sources`
		if err := tx.QueryRowContext(ctx, nextID).Scan(&r.id); err != nil {
			return err
		}
	}
	layout, err := json.Marshal(r.layout)
	if err != nil {
		return err
	}

	// The record does not have the counts of imported and held rows, so carry them over.
	const deleteOld = `DELETE FROM intake_sources WHERE id = ? RETURNING done, stuck`
	var importedRows, heldSinceImport int64
	if _, err := store.Found(tx.QueryRowContext(ctx, deleteOld, r.id), &importedRows, &heldSinceImport); err != nil {
		return err
	}

	const insert = `
		INSERT INTO intake_sources (
			id, name, relative, label, log_file, key, layout, keep, number,
			awaited_at, skip_through, legacy_through, legacy_head, listed, timed_since, file,
			updated_at, done, stuck)
		VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)`
	_, err = tx.ExecContext(ctx, insert,
		r.id, r.path, r.relativePath, r.label, r.logFileID, r.legacyKey, string(layout), r.keepsRows, r.cursor,
		r.awaitedAt, r.skipThrough, r.legacyThrough, r.legacyHead, r.isActive, r.timesKnownSince, r.fileID,
		tx.Now().UnixMicro(), importedRows, heldSinceImport)
	return err
}

// deleteRecord deletes the record of a source that has no imported rows.
func deleteRecord(ctx context.Context, tx *store.Tx, id int64) error {
	_, err := tx.ExecContext(ctx, `DELETE FROM intake_sources WHERE id = ?`, id)
	_, tenantErr := tx.ExecContext(ctx, `DELETE FROM intake_tenants WHERE source = ?`, id)
	return errors.Join(err, tenantErr)
}

// changeLayout stores that the source is now read from another table, or through other columns. It
// clears the stored values that came from the old columns. Otherwise the imported rows would look
// changed, and be imported again.
func (r *sourceRecord) changeLayout(ctx context.Context, tx *store.Tx, to Layout) error {
	from := r.layout
	r.layout = to
	isSameTable := strings.EqualFold(from.Table, to.Table)
	if !isSameTable { // The cursor will be rewound, and the message about that needs the old table.
		r.formerTable, r.formerCursor = from.Table, r.cursor
	}

	changed := func(column string) bool { return from.Columns[column] != to.Columns[column] }
	keyChanged := changed("event_id") || changed("created_at")
	contentChanged := changed("aggregate_type") || changed("aggregate_id") || changed("type") || changed("payload")
	if isSameTable && (keyChanged || contentChanged) {
		// The column mark has the key's hash. A NULL hash matches any row.
		const clearHashes = `
			UPDATE intake_rows
			SET mark = iif(?, NULL, mark), content = iif(?, NULL, content)
			WHERE source = ?`
		if _, err := tx.ExecContext(ctx, clearHashes, keyChanged, contentChanged, r.id); err != nil {
			return err
		}
	}

	// The times in the import history cannot be compared with those of another column.
	if from.Table != "" && changed("created_at") {
		r.timesKnownSince = tx.Now().UnixMilli()
		const clearTimes = `UPDATE intake_imported SET created_at = 0 WHERE scope = ? AND created_at IS NOT 0`
		if _, err := tx.ExecContext(ctx, clearTimes, r.id); err != nil {
			return err
		}
	}
	return r.save(ctx, tx)
}

// rewindReason explains to the operator why the table is read again from its beginning. oldCursor
// is the last row that was imported before.
func (r *sourceRecord) rewindReason(oldCursor int64) string {
	if r.formerTable != "" && r.formerCursor == oldCursor {
		return fmt.Sprintf("the setting table has changed from %[1]s to %[2]s, so %[2]s is read from its beginning, "+
			"and rows in %[1]s are no longer read", r.formerTable, r.layout.Table)
	}
	return fmt.Sprintf("row %d, the last one imported, is gone or has changed, "+
		"so the table is read from its beginning: "+
		"it was emptied or rebuilt, or the file or the data directory was restored", oldCursor)
}

// wasRead reports whether the source's table has ever been read.
func (r *sourceRecord) wasRead() bool { return r.layout.Table != "" || r.cursor > 0 }

func (l Layout) equal(other Layout) bool {
	return l.Table == other.Table && maps.Equal(l.Columns, other.Columns)
}

// fileLocation has the forms of a path that a record may contain: as configured, relative to the
// data directory, and with symbolic links resolved. Computing them takes many system calls.
type fileLocation struct{ path, relative, resolved string }

func locate(db *store.Engine, path string) fileLocation {
	return fileLocation{path: path, relative: relativeToDataDir(db, path), resolved: platform.Resolve(path)}
}

// isAt reports whether the source was last seen at a location, by either its absolute or its
// relative path. A record of format 1 has no relative path, and is also compared with the resolved
// path.
func (r *sourceRecord) isAt(location fileLocation) bool {
	if r.path == location.path || r.relativePath == location.relative {
		return true
	}
	return r.relativePath == "" && r.path == location.resolved
}

// readActiveAt returns the active sources whose file was last seen at a path. The query finds the
// candidates by each form of that path, and isAt decides.
func readActiveAt(ctx context.Context, db *store.Engine, path string) ([]sourceRecord, error) {
	// The column listed means active. name has the file's path, and relative its path from the data
	// directory.
	const where = `listed AND (name = ? OR name = ? OR relative = ?)`
	location := locate(db, path)
	records, err := readRecords(ctx, db.Reader(), where, location.path, location.resolved, location.relative)
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(records, func(r sourceRecord) bool { return !r.isAt(location) }), nil
}

// seemsMovedTo reports whether the record's file is gone, and path has the same base name.
func (r *sourceRecord) seemsMovedTo(path string) bool {
	_, err := os.Stat(r.path)
	return filepath.Base(r.path) == filepath.Base(path) && os.IsNotExist(err)
}

// expectedPath returns where the file is if it has kept its path relative to the data directory.
func (r *sourceRecord) expectedPath(db *store.Engine) string {
	if filepath.IsAbs(r.relativePath) {
		return r.relativePath
	}
	return filepath.Join(dataDir(db), r.relativePath)
}

// dataDir returns the absolute path of the log's folder, with symbolic links resolved.
func dataDir(db *store.Engine) string {
	return filepath.Dir(platform.Resolve(platform.Absolute(db.Path())))
}

// mayExistElsewhere reports whether the record's file may still be at its old location. If so, the
// file at path is a second file, and the record's file has not moved. It checks both the stored
// absolute path and the stored path from the data directory.
func (r *sourceRecord) mayExistElsewhere(db *store.Engine, path string) bool {
	if r.isAt(locate(db, path)) {
		return false
	}

	mayExist := func(name string) bool {
		_, err := os.Stat(name)
		return !os.IsNotExist(err)
	}
	return mayExist(r.path) || (r.relativePath != "" && mayExist(r.expectedPath(db)))
}

// relativeToDataDir returns a file's path as seen from the data directory.
func relativeToDataDir(db *store.Engine, path string) string {
	path = platform.Resolve(path)
	relative, err := filepath.Rel(dataDir(db), path)
	if err != nil {
		return path // The file is on another drive.
	}
	return relative
}

// KnownSource is an application's file as a log remembers it.
type KnownSource struct {
	// Path is where the file is if it has kept its path relative to the data directory.
	Path      string
	Layout    Layout
	KeepsRows bool // The file's rows must never be deleted.
	// Foreign says that the data directory is a copy, and Path leads to the original's file.
	Foreign bool

	record sourceRecord
}

// KnownSources returns the files whose rows a log has imported, sorted by path.
func KnownSources(ctx context.Context, db *store.Engine) (sources []KnownSource, err error) {
	records, err := readRecords(ctx, db.Reader(), `true`)
	if err != nil {
		return nil, err
	}

	// An inactive record is left out if an active one has taken over its path.
	isActivePath := map[string]bool{}
	for _, record := range records {
		if record.isActive {
			isActivePath[record.relativePath] = true
		}
	}

	for _, record := range records {
		hasLayout := record.layout.Table != "" // Otherwise this version has never read the file.
		wasReplaced := !record.isActive && isActivePath[record.relativePath]
		if !hasLayout || wasReplaced {
			continue
		}

		// If only the data directory was copied, path still leads to the original installation's file.
		path := record.expectedPath(db)
		isLogCopied := record.logFileID != platform.FileID(db.Path())
		belongsToOriginal := isLogCopied && path == platform.Resolve(record.path)
		sources = append(sources, KnownSource{
			Path:      path,
			Layout:    record.layout,
			KeepsRows: record.keepsRows,
			Foreign:   belongsToOriginal,
			record:    record,
		})
	}

	slices.SortFunc(sources, func(a, b KnownSource) int { return strings.Compare(a.Path, b.Path) })
	return sources, nil
}

// WasRead reports whether a log has ever read the outbox table of a file that was still in the
// settings at the last start.
func WasRead(ctx context.Context, db *store.Engine, path string) (bool, error) {
	if !db.IsRunLog() {
		return false, nil
	}

	records, err := readActiveAt(ctx, db, path)
	if err != nil {
		return false, err
	}
	return slices.ContainsFunc(records, func(r sourceRecord) bool { return r.wasRead() }), nil
}
