package capture

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log/slog"
	"reflect"
	"slices"
	"sync/atomic"
	"time"

	"outlog/internal/base/pages"
	"outlog/internal/base/platform"
	"outlog/internal/base/private"
	"outlog/internal/source/appfile"
	"outlog/internal/source/capturestate"
	"outlog/internal/source/intake"
	"outlog/store"
)

// table is a captured table while the service runs.
type table struct {
	source
	copy   tableCopy
	peers  []*table // all captured tables of its file
	logger *slog.Logger
	redact func(string) string

	// What is known of the file since the last scan began.
	due       bool // it has changed,
	changes   pages.Changes
	seen      fileState // and was last like this
	arrival   arrival
	redefined bool // the table may have another definition under the same schema version

	basis   basis
	walk    *walk
	scan    *scan // nil between scans
	skipped skipped

	credit     time.Duration // see budget.go
	importing  time.Duration // of this turn, spent on rows that have changed
	scanned    bool          // a scan of this start has been complete
	learning   bool          // no scan has read the whole table since its walk began or the schema changed
	recounting bool          // the last scan ended with errRecount
	failed     bool          // the last scan ended with another error than being held
	retryAt    time.Time     // when to scan again without a change; zero: never
	expected   bool          // see Options
	restored   bool          // the log is a backup, and the first scan has not said so yet
	warned     bool          // of entries of Renamed that are ignored

	status atomic.Pointer[Status]
	saved  Status // what capture_tables has of the status
	saving saving
}

// newTable returns a table that can be read and compared with its copy. r is its record in db.
func newTable(file *appfile.Reader, spec Spec, db *store.DB, r capturestate.Record) *table {
	t := &table{source: newSource(file, spec, r), copy: tableCopy{db: db, source: r.ID, layouts: r.Layouts}, credit: maxCredit}
	t.basis.record = r
	t.copiedKeys = t.copy.someKeys
	return t
}

// basis is what a scan begins with. Every commit causes a scan of every table, so a scan reuses the
// basis of the last one if it can, and an unchanged table costs no query.
type basis struct {
	shape  *shape
	plan   plan
	record capturestate.Record // its statistics and its number of rows may be out of date
}

// skipped is the rows that the last scan has left out, because other rows have their ids.
type skipped struct {
	rows  int64
	id    string // one of those
	spans []span // that have them
}

// How long to wait after a failed scan, unless the file changes.
const (
	retrySoon  = time.Second
	retryLater = 10 * time.Second
)

// turnTime is when a table lets the others of its file continue.
const turnTime = 10 * time.Millisecond

// work begins or continues a scan, for one turn. It reports whether the scan has more to do.
// requested says that the table's record has an operator's request.
func (t *table) work(ctx context.Context, requested bool) (more bool, err error) {
	began := time.Now()
	if t.scan == nil {
		if t.scan, err = t.begin(ctx, requested); err != nil {
			return false, err
		}
	}
	s := t.scan
	for more = true; more && err == nil; {
		more, err = s.step(ctx)
		if time.Since(began) >= turnTime {
			break
		}
	}
	s.took += time.Since(began)
	if more && err == nil {
		return true, nil
	}
	t.scan = nil
	return false, s.end(ctx, err)
}

// begin returns a new scan of the pages that have changed since the last one began.
func (t *table) begin(ctx context.Context, requested bool) (s *scan, err error) {
	t.due = false
	// A commit that leaves the schema alone needs no read here.
	if t.walk == nil || t.failed || t.redefined || t.seen.schema != t.schema.version {
		t.redefined = false
		if err := t.read(ctx, nil, nil); err != nil {
			return nil, err
		}
	}
	if t.failed { // a write may have failed after its commit
		if err := t.copy.count(ctx); err != nil {
			return nil, err
		}
	}
	hadRequest := t.basis.record.Accepted > 0 || t.basis.record.Resending
	if requested || hadRequest || t.failed || t.copy.recordChanged || t.basis.shape != t.shape {
		if err := t.readBasis(ctx); err != nil {
			return nil, err
		}
	}
	s = &scan{table: t, shape: t.shape, plan: t.basis.plan, record: t.basis.record, fileID: t.seen.fileID, size: t.seen.info.Size(), logged: !t.changes.Gap && !t.failed}
	if t.walk == nil || t.walk.shape != t.shape {
		t.walk, t.learning = newWalk(t.shape), true
	}
	// A VACUUM shows only as a new schema version. Without a tree, every scan costs as much as the one after it.
	if t.walk.tree != nil && t.walk.schema != t.schema.version {
		t.walk.schema, t.learning = t.schema.version, true
	}
	if s.plan.ignored != nil && !t.warned {
		t.warned = true
		t.logger.Warn("entries of renamed are ignored, because the old column was not captured or the table lacks the new one", "entries", s.plan.ignored)
	}
	t.walk.suspect(t.changes)
	for _, s := range t.skipped.spans { // such a row gets its id once the other row is gone
		t.walk.forget(s.first(), s.through)
	}
	t.changes, t.skipped = pages.Changes{}, skipped{}
	return s, nil
}

// readBasis reads the table's record, and stores the layouts that its shape needs.
func (t *table) readBasis(ctx context.Context) error {
	r, err := capturestate.ReadRecord(ctx, private.Reader(t.copy.db), t.copy.source)
	if err != nil {
		return err
	}
	t.copy.recordChanged = false
	if r, err = t.prepare(ctx, r); err != nil {
		return err
	}
	p := t.shape.plan(r.Layouts, t.Renamed)
	if !reflect.DeepEqual(r.Layouts, p.layouts) {
		t.walk = nil // after a rename, the same values under the same names may be a change
		if err := t.copy.set(ctx, `layouts = ?2`, jsonList(p.layouts)); err != nil {
			return err
		}
	}
	t.copy.layouts = p.layouts
	t.known = t.shape.Layout
	t.basis = basis{shape: t.shape, plan: p, record: r}
	return nil
}

// end stores the result of a scan that has ended with err, and returns the error that remains.
func (s *scan) end(ctx context.Context, err error) error {
	r := s.record
	if _, settling := errors.AsType[settlingError](err); !settling {
		s.schema.scanned(s.limits.settle)
	}
	refusal, needsAccept := errors.AsType[needsAcceptError](err)
	s.learning = s.learning && (s.walk.pending() || s.copy.index != indexExact)
	if err != nil && !needsAccept {
		return err
	}
	var unstored error
	switch {
	case needsAccept && (refusal.gone != r.Deletions || r.Accepted > 0 || refusal.overwritten):
		if refusal.overwritten {
			s.copy.fileID = overwrittenFile
		}
		// An operator may have accepted during the scan.
		unstored = s.copy.set(ctx, `first_scan = 'done', held = ?2, accepted = iif(accepted = ?3, 0, accepted), app_file = ?4`, refusal.gone, r.Accepted, s.copy.fileID)
	case !needsAccept && (r.FirstScan != done || r.Accepted+r.Deletions > 0 || r.Schema.Int64 != s.schema.version || s.copy.fileID != s.fileID):
		unstored = s.copy.set(ctx, `first_scan = 'done', held = 0, accepted = 0, schema_version = ?2, app_file = ?3`, s.schema.version, s.fileID)
	}
	if unstored != nil {
		return unstored
	}
	if r.FirstScan != done { // a first scan that a power cut undoes is made again, and skips the changes in between
		if err := s.copy.db.Sync(); err != nil {
			return fmt.Errorf("its first scan cannot be stored: %w", err)
		}
	}
	s.scanned = true
	if !needsAccept {
		s.copy.before = s.copy.rows
		s.copy.fileID = s.fileID
		s.copy.size = s.size
	}
	s.noteScan()
	return err
}

// prepare stores what only the first scan decides, and says which changes are unknown.
func (t *table) prepare(ctx context.Context, r capturestate.Record) (capturestate.Record, error) {
	logFile := platform.FileID(t.copy.db.Path())
	renamed := len(t.Renamed) > 0 && !slices.Equal(r.AllColumns, t.shape.Columns)
	pins, first := t.All && (r.AllColumns == nil || renamed), r.FirstScan == ""
	if !pins && !first && !t.restored && r.LogFile == logFile {
		return r, nil
	}
	if pins {
		r.AllColumns = t.shape.Columns
	}
	if first {
		r.FirstScan, r.Since = t.firstScan(), new(t.copy.db.Now())
	}
	err := t.copy.set(ctx, `log_file = ?2, all_columns = ?3, first_scan = ?4, begun_at = ?5`,
		logFile, sql.NullString{String: jsonList(r.AllColumns), Valid: r.AllColumns != nil}, r.FirstScan, r.Since.UnixMicro())
	if err != nil {
		return r, err
	}
	if pins {
		t.wanted = r.AllColumns
		if secret := t.shape.secrets(t.Table); len(secret) > 0 {
			t.logger.Warn("captured columns may hold secrets", "columns", secret)
		}
	}
	switch {
	case first && r.FirstScan != created:
		t.noteGap(NewCopy)
	case !first && (t.restored || r.LogFile != logFile):
		t.noteGap(RestoredCopy)
	}
	t.restored = false
	return r, nil
}

// firstScan decides what the rows of the first scan become.
func (t *table) firstScan() string {
	switch {
	case t.Existing == Send:
		return snapshot
	case t.arrival.isNew(t.seen):
		return created
	}
	return Skip
}

// retryAfter schedules the next scan after one has ended with err.
func (t *table) retryAfter(err error) {
	settling, isSettling := errors.AsType[settlingError](err)
	_, needsAccept := errors.AsType[needsAcceptError](err)
	t.failed, t.retryAt = err != nil && !needsAccept, time.Time{}
	if !t.failed {
		return
	}
	switch {
	case isSettling:
		t.retryAt = time.Now().Add(settling.wait)
	case errors.Is(err, intake.ErrAbsent):
		t.arrival.miss()
		if !t.schema.known { // there is no file; the application will begin with its migrations
			t.schema = schemaWatch{known: true, version: -1}
		}
	case errors.Is(err, appfile.ErrTable):
		return // only a migration can fix the table
	case errors.Is(err, intake.ErrBusy), errors.Is(err, store.ErrUnavailable):
		t.retryAt = time.Now().Add(retrySoon)
	default:
		t.retryAt = time.Now().Add(retryLater)
	}
}
