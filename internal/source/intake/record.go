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
	"outlog/internal/base/private"
	"outlog/store"
)

// record is a source's row in intake_sources; schema.sql explains each column.
type record struct {
	id                                                int64
	path, relative, label, file, logFile, legacyKey   string
	layout                                            Layout
	keep, listed                                      bool
	cursor, timedSince                                int64
	awaitedAt, skipThrough, legacyThrough, legacyHead int64
	tenancy                                           // only an intake reads it

	// These are not stored: the table that was read before the present one, and its last cursor.
	formerTable  string
	formerCursor int64
}

// needsBackfill reports whether skipped rows or rows of format 1 may still be missing from the
// ledger. The first audit adds them.
func (s *record) settling() bool { return s.skipThrough != 0 || s.legacyThrough != 0 }

// skips reports whether --from now applies to a row that the ledger does not have.
func (s *record) skips(number int64) bool {
	return s.skipThrough != 0 && number <= max(s.skipThrough, 0)
}

// readRecords returns the sources that meet a condition, the most recently used first.
func readRecords(ctx context.Context, q store.Querier, where string, args ...any) ([]record, error) {
	list, err := store.All(ctx, q, func(rows *sql.Rows, s *record) error {
		var layout []byte
		err := rows.Scan(&s.id, &s.path, &s.relative, &s.label, &s.logFile, &s.legacyKey, &layout, &s.keep, &s.cursor,
			&s.awaitedAt, &s.skipThrough, &s.legacyThrough, &s.legacyHead, &s.listed, &s.timedSince, &s.file)
		if err != nil {
			return err
		}
		if len(layout) == 0 {
			return nil
		}
		return json.Unmarshal(layout, &s.layout)
	}, `SELECT id, name, relative, label, log_file, key, layout, keep, number, awaited_at, skip_through, legacy_through, legacy_head, listed, timed_since, file
		FROM intake_sources WHERE `+where+` ORDER BY updated_at DESC`, args...)
	if err != nil {
		return nil, fmt.Errorf("read the list of application files: %w", err)
	}
	return list, nil
}

// save stores the record without its tenancy. It assigns an id to a new record.
func (s *record) save(ctx context.Context, tx *store.Tx) error {
	if s.id == 0 {
		if err := tx.QueryRowContext(ctx, `SELECT coalesce(max(id), 0) + 1 FROM intake_sources`).Scan(&s.id); err != nil {
			return err
		}
	}
	layout, err := json.Marshal(s.layout)
	var done, stuck int64 // only countProgress changes them
	if err == nil {
		_, err = store.Found(tx.QueryRowContext(ctx, `DELETE FROM intake_sources WHERE id = ? RETURNING done, stuck`, s.id), &done, &stuck)
	}
	if err == nil {
		_, err = tx.ExecContext(ctx, `INSERT INTO intake_sources (id, name, relative, label, log_file, key, layout, keep, number, awaited_at, skip_through, legacy_through, legacy_head, listed, timed_since, file, updated_at, done, stuck)
			VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)`, s.id, s.path, s.relative, s.label, s.logFile, s.legacyKey, string(layout), s.keep, s.cursor,
			s.awaitedAt, s.skipThrough, s.legacyThrough, s.legacyHead, s.listed, s.timedSince, s.file, tx.Now().UnixMicro(), done, stuck)
	}
	return err
}

// deleteRecord deletes the record of a source that has no imported rows.
func deleteRecord(ctx context.Context, tx *store.Tx, id int64) error {
	_, err := tx.ExecContext(ctx, `DELETE FROM intake_sources WHERE id = ?`, id)
	_, tenantErr := tx.ExecContext(ctx, `DELETE FROM intake_tenants WHERE source = ?`, id)
	return errors.Join(err, tenantErr)
}

// changeLayout stores a new layout. It clears the ledger's hashes whose columns have changed, so that
// rows are still recognised by their number and the remaining hash.
func (s *record) relayout(ctx context.Context, tx *store.Tx, to Layout) error {
	from := s.layout
	s.layout = to
	if !strings.EqualFold(from.Table, to.Table) {
		s.formerTable, s.formerCursor = from.Table, s.cursor
	}
	changed := func(names ...string) bool {
		return strings.EqualFold(from.Table, to.Table) && slices.ContainsFunc(names, func(n string) bool { return from.Columns[n] != to.Columns[n] })
	}
	key, content := changed("event_id", "created_at"), changed("aggregate_type", "aggregate_id", "type", "payload")
	if key || content {
		if _, err := tx.ExecContext(ctx, `UPDATE intake_rows SET mark = iif(?, NULL, mark), content = iif(?, NULL, content) WHERE source = ?`, key, content, s.id); err != nil {
			return err
		}
	}
	if from.Table != "" && from.Columns["created_at"] != to.Columns["created_at"] {
		s.timedSince = tx.Now().UnixMilli()
		if _, err := tx.ExecContext(ctx, `UPDATE intake_imported SET created_at = 0 WHERE scope = ? AND created_at IS NOT 0`, s.id); err != nil {
			return err
		}
	}
	return s.save(ctx, tx)
}

// rewindReason explains to the operator why the cursor was moved from oldCursor to the beginning.
func (s *record) whyReread(lost int64) string {
	if s.formerTable != "" && s.formerCursor == lost {
		return fmt.Sprintf("the setting table has changed from %[1]s to %[2]s, so %[2]s is read from its beginning, and rows in %[1]s are no longer read", s.formerTable, s.layout.Table)
	}
	return fmt.Sprintf("row %d, the last one imported, is gone or has changed, so the table is read from its beginning: "+
		"it was emptied or rebuilt, or the file or the data directory was restored", lost)
}

// wasRead reports whether the source's table has ever been read.
func (s *record) wasRead() bool { return s.layout.Table != "" || s.cursor > 0 }

func (l Layout) equal(other Layout) bool {
	return l.Table == other.Table && maps.Equal(l.Columns, other.Columns)
}

// fileLocation has the forms of a path that a record may contain: as configured, relative to the data
// directory, and with symbolic links resolved. Computing them takes many system calls.
type location struct{ path, relative, resolved string }

func locate(db *store.DB, path string) location {
	return location{path, relativeTo(db, path), platform.Resolve(path)}
}

// isAt reports whether the source was last seen at a location, by either its absolute or its relative
// path. A record of format 1 has no relative path, and is also compared with the resolved path.
func (s *record) isAt(l location) bool {
	return s.path == l.path || s.relative == l.relative || (s.relative == "" && s.path == l.resolved)
}

// listedAt returns the listed records that were last seen at a path, in the sense of isAt.
func listedAt(ctx context.Context, db *store.DB, path string) ([]record, error) {
	l := locate(db, path)
	list, err := readRecords(ctx, private.Reader(db), `listed AND (name = ? OR name = ? OR relative = ?)`, l.path, l.resolved, l.relative)
	return slices.DeleteFunc(list, func(s record) bool { return !s.isAt(l) }), err
}

// seemsMovedTo reports whether the record's file is gone, and path has the same base name.
func (s *record) movedTo(path string) bool {
	_, err := os.Stat(s.path)
	return filepath.Base(s.path) == filepath.Base(path) && os.IsNotExist(err)
}

// expectedPath returns where the file is if it has kept its path relative to the data directory.
func (s *record) place(db *store.DB) string {
	if filepath.IsAbs(s.relative) {
		return s.relative
	}
	return filepath.Join(filepath.Dir(platform.Resolve(platform.Absolute(db.Path()))), s.relative)
}

// mayExistElsewhere reports whether the record's file may still exist at another location than path.
func (s *record) staysElsewhere(db *store.DB, path string) bool {
	taken := func(place string) bool {
		_, err := os.Stat(place)
		return !os.IsNotExist(err)
	}
	return !s.isAt(locate(db, path)) && (taken(s.path) || (s.relative != "" && taken(s.place(db))))
}

// relativeTo returns a file's path as seen from the data directory.
func relativeTo(db *store.DB, path string) string {
	path = platform.Resolve(path)
	if rel, err := filepath.Rel(filepath.Dir(platform.Resolve(platform.Absolute(db.Path()))), path); err == nil {
		return rel
	}
	return path // on another drive
}

// Known is an application's file as a log remembers it.
type Known struct {
	// Path is where the file is if it has kept its path relative to the data directory.
	Path   string
	Layout Layout
	Keep   bool // The file's rows must never be deleted.
	// Foreign says that the data directory is a copy, and Path leads to the original's file.
	Foreign bool

	record record
}

// KnownSources returns the files whose rows a log has imported, sorted by path.
func KnownSources(ctx context.Context, db *store.DB) (list []Known, err error) {
	records, err := readRecords(ctx, private.Reader(db), `true`)
	taken := map[string]bool{} // the places of listed files
	for _, s := range records {
		taken[s.relative] = taken[s.relative] || s.listed
	}
	for _, s := range records {
		replaced := !s.listed && taken[s.relative]
		if s.layout.Table == "" || replaced { // the former was never read by this version
			continue
		}
		k := Known{Path: s.place(db), Layout: s.layout, Keep: s.keep, record: s}
		k.Foreign = s.logFile != platform.FileID(db.Path()) && k.Path == platform.Resolve(s.path)
		list = append(list, k)
	}
	slices.SortFunc(list, func(a, b Known) int { return strings.Compare(a.Path, b.Path) })
	return list, err
}

// WasRead reports whether a log has read the outbox table of a file, and still expects it.
func WasRead(ctx context.Context, db *store.DB, path string) (bool, error) {
	ok, err := Current(ctx, db)
	if err != nil {
		return false, err
	}
	if !ok {
		return false, nil
	}
	here, err := listedAt(ctx, db, path)
	return slices.ContainsFunc(here, func(s record) bool { return s.wasRead() }), err
}
