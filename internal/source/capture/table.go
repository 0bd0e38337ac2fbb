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

// table is the runtime state of one captured table.
type table struct {
	tableReader
	copy   tableCopy
	peers  []*table // All captured tables of the file, including this one.
	logger *slog.Logger
	redact func(string) string

	// Capture.pollChanges collects these fields for the next scan.
	scanDue        bool
	changes        pages.Changes
	fileState      fileState
	creation       creationDetector
	mayBeRedefined bool // The definition may have changed, even if the schema version has not.

	inputs  scanInputs
	walker  *tableWalker
	scan    *scan // It is nil between scans.
	skipped skippedRows

	credit    time.Duration // The CPU time that the table may use; see budget.go.
	storeTime time.Duration // The part of this time slice that was spent on storing changes.

	hasScanned bool // A scan has completed since the start.

	// inFullScan is true after a start or a schema change, until the whole table has been read.
	inFullScan bool

	needsRescan     bool      // The last scan ended with errRescan.
	lastScanFailed  bool      // See isScanFailure.
	retryAt         time.Time // When to scan even if the file has not changed, or zero.
	isExpected      bool      // See Options.Expected.
	logRestored     bool      // The log is a backup, and that gap has not been reported yet.
	warnedOfRenames bool

	status       atomic.Pointer[Status]
	savedStatus  Status // The status that was last saved in capture_tables.
	saveSchedule saveSchedule
}

// newTable returns a table that can be read and compared with its copy in db.
func newTable(file *appfile.Reader, spec Spec, db *store.DB, r capturestate.Record) *table {
	t := &table{
		tableReader: newTableReader(file, spec, r),
		copy:        tableCopy{db: db, tableID: r.ID, layouts: r.Layouts},
		credit:      maxCredit,
	}
	t.inputs.record = r
	t.sampleCopyKeys = t.copy.sampleKeys
	return t
}

// scanInputs caches the data that a scan starts with. Every commit causes a scan of every table,
// and the cache lets the scan of an unchanged table run without any query.
type scanInputs struct {
	schema *tableSchema
	plan   layoutPlan
	record capturestate.Record // Its statistics and row count may be out of date.
}

// skippedRows describes the rows that the last scan skipped because their ids belong to other rows.
type skippedRows struct {
	count     int64
	exampleID string
	spans     []span // The spans that contain these rows.
}

// A failed scan is retried after one of these delays, or as soon as the file changes.
const (
	shortRetryDelay = time.Second
	longRetryDelay  = 10 * time.Second
)

// timeSlice is how long a table may scan before the next table of its file is served.
const timeSlice = 10 * time.Millisecond

// runTimeSlice begins or continues a scan, for one turn. It reports whether the scan has more to do.
// requested says that the table's record has an operator's request.
func (t *table) runTimeSlice(ctx context.Context, requested bool) (more bool, err error) {
	began := time.Now()
	if t.scan == nil {
		if t.scan, err = t.beginScan(ctx, requested); err != nil {
			return false, err
		}
	}
	s := t.scan
	for more = true; more && err == nil; {
		more, err = s.step(ctx)
		if time.Since(began) >= timeSlice {
			break
		}
	}
	s.duration += time.Since(began)
	if more && err == nil {
		return true, nil
	}
	t.scan = nil
	return false, s.finish(ctx, err)
}

// beginScan returns a new scan of the pages that have changed since the last one began.
func (t *table) beginScan(ctx context.Context, requested bool) (s *scan, err error) {
	t.scanDue = false
	// A commit that leaves the schema alone needs no read here.
	if t.walker == nil || t.lastScanFailed || t.mayBeRedefined || t.fileState.schemaVersion != t.migration.version {
		t.mayBeRedefined = false
		if err := t.read(ctx, nil, nil); err != nil {
			return nil, err
		}
	}
	if t.lastScanFailed { // a write may have failed after its commit
		if err := t.copy.loadCounts(ctx); err != nil {
			return nil, err
		}
	}
	hadRequest := t.inputs.record.Accepted > 0 || t.inputs.record.Resending
	if requested || hadRequest || t.lastScanFailed || t.copy.recordChanged || t.inputs.schema != t.schema {
		if err := t.loadInputs(ctx); err != nil {
			return nil, err
		}
	}
	s = &scan{table: t, schema: t.schema, plan: t.inputs.plan, record: t.inputs.record, fileID: t.fileState.fileID, fileSize: t.fileState.info.Size(), sawEveryCommit: !t.changes.Incomplete && !t.lastScanFailed}
	if t.walker == nil || t.walker.schema != t.schema {
		t.walker, t.inFullScan = newTableWalker(t.schema), true
	}
	// A VACUUM shows only as a new schema version. Without a tree, every scan costs as much as the one after it.
	if t.walker.tree != nil && t.walker.schemaVersion != t.migration.version {
		t.walker.schemaVersion, t.inFullScan = t.migration.version, true
	}
	if s.plan.ignoredRenames != nil && !t.warnedOfRenames {
		t.warnedOfRenames = true
		t.logger.Warn("entries of renamed are ignored, because the old column was not captured or the table lacks the new one", "entries", s.plan.ignoredRenames)
	}
	t.walker.startScan(t.changes)
	for _, s := range t.skipped.spans { // such a row gets its id once the other row is gone
		t.walker.invalidate(s.first(), s.through)
	}
	t.changes, t.skipped = pages.Changes{}, skippedRows{}
	return s, nil
}

// loadInputs reads the table's record, and updates its stored layouts for the current schema.
func (t *table) loadInputs(ctx context.Context) error {
	record, err := capturestate.ReadRecord(ctx, private.Reader(t.copy.db), t.copy.tableID)
	if err != nil {
		return err
	}
	t.copy.recordChanged = false
	if record, err = t.initRecord(ctx, record); err != nil {
		return err
	}

	plan := t.schema.planLayouts(record.Layouts, t.Renamed)
	if !reflect.DeepEqual(record.Layouts, plan.layouts) {
		// A rename can change rows without changing any page, so the page hashes are discarded.
		t.walker = nil
		if err := t.copy.updateRecord(ctx, `layouts = ?2`, jsonList(plan.layouts)); err != nil {
			return err
		}
	}

	t.copy.layouts = plan.layouts
	t.copyLayout = t.schema.Layout
	t.inputs = scanInputs{schema: t.schema, plan: plan, record: record}
	return nil
}

// finish stores the result of a scan that has ended with err, and returns the error that remains.
func (s *scan) finish(ctx context.Context, err error) error {
	r := s.record
	if _, settling := errors.AsType[settlingError](err); !settling {
		s.migration.recordScanEnd(s.limits.settleTime)
	}
	refusal, needsAccept := errors.AsType[needsAcceptError](err)
	s.inFullScan = s.inFullScan && (s.walker.hasWork() || s.copy.index != indexExact)
	if err != nil && !needsAccept {
		return err
	}
	var unstored error
	switch {
	case needsAccept && (refusal.missingRows != r.Deletions || r.Accepted > 0 || refusal.fileOverwritten):
		if refusal.fileOverwritten {
			s.copy.baselineFileID = overwrittenFileID
		}
		// An operator may have accepted during the scan.
		unstored = s.copy.updateRecord(ctx, `first_scan = 'done', held = ?2, accepted = iif(accepted = ?3, 0, accepted), app_file = ?4`, refusal.missingRows, r.Accepted, s.copy.baselineFileID)
	case !needsAccept && (r.FirstScan != firstScanDone || r.Accepted+r.Deletions > 0 || r.SchemaVersion.Int64 != s.migration.version || s.copy.baselineFileID != s.fileID):
		unstored = s.copy.updateRecord(ctx, `first_scan = 'done', held = 0, accepted = 0, schema_version = ?2, app_file = ?3`, s.migration.version, s.fileID)
	}
	if unstored != nil {
		return unstored
	}
	if r.FirstScan != firstScanDone { // a first scan that a power cut undoes is made again, and skips the changes in between
		if err := s.copy.db.Sync(); err != nil {
			return fmt.Errorf("its first scan cannot be stored: %w", err)
		}
	}
	s.hasScanned = true
	if !needsAccept {
		s.copy.baselineRows = s.copy.rowCount
		s.copy.baselineFileID = s.fileID
		s.copy.baselineFileSize = s.fileSize
	}
	s.reportScanComplete()
	return err
}

// initRecord stores what only the first scan decides, and says which changes are unknown.
func (t *table) initRecord(ctx context.Context, r capturestate.Record) (capturestate.Record, error) {
	logFile := platform.FileID(t.copy.db.Path())
	renamed := len(t.Renamed) > 0 && !slices.Equal(r.AllColumns, t.schema.Columns)
	pins, first := t.All && (r.AllColumns == nil || renamed), r.FirstScan == ""
	if !pins && !first && !t.logRestored && r.LogFileID == logFile {
		return r, nil
	}
	if pins {
		r.AllColumns = t.schema.Columns
	}
	if first {
		r.FirstScan, r.Since = t.firstScanKind(), new(t.copy.db.Now())
	}
	err := t.copy.updateRecord(ctx, `log_file = ?2, all_columns = ?3, first_scan = ?4, begun_at = ?5`,
		logFile, sql.NullString{String: jsonList(r.AllColumns), Valid: r.AllColumns != nil}, r.FirstScan, r.Since.UnixMicro())
	if err != nil {
		return r, err
	}
	if pins {
		t.wantedColumns = r.AllColumns
		if secret := t.schema.secretColumns(t.Table); len(secret) > 0 {
			t.logger.Warn("captured columns may hold secrets", "columns", secret)
		}
	}
	switch {
	case first && r.FirstScan != kindCreated:
		t.reportGap(NewCopy)
	case !first && (t.logRestored || r.LogFileID != logFile):
		t.reportGap(RestoredCopy)
	}
	t.logRestored = false
	return r, nil
}

// firstScanKind returns the kind of event for the rows of the first scan, or Skip for no events.
func (t *table) firstScanKind() string {
	switch {
	case t.Existing == Send:
		return kindSnapshot
	case t.creation.isNew(t.fileState):
		return kindCreated
	}
	return Skip
}

// scheduleRetry records whether a scan has failed with err, and if so, when to retry it.
func (t *table) scheduleRetry(err error) {
	settling, isSettling := errors.AsType[settlingError](err)
	_, needsAccept := errors.AsType[needsAcceptError](err)
	t.lastScanFailed, t.retryAt = err != nil && !needsAccept, time.Time{}
	if !t.lastScanFailed {
		return
	}

	switch {
	case isSettling:
		t.retryAt = time.Now().Add(settling.wait)
	case errors.Is(err, intake.ErrAbsent):
		t.creation.recordMissing()

		// If there is no file yet, the application will start by running its migrations. The
		// version -1 makes the first schema count as a change, so that the scan waits for them.
		if !t.migration.hasVersion {
			t.migration = migrationDetector{hasVersion: true, version: -1}
		}
	case errors.Is(err, appfile.ErrTable):
		return // Only a migration can fix the table, and its commit triggers a scan.
	case errors.Is(err, intake.ErrBusy), errors.Is(err, store.ErrUnavailable):
		t.retryAt = time.Now().Add(shortRetryDelay)
	default:
		t.retryAt = time.Now().Add(longRetryDelay)
	}
}
