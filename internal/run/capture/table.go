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

	"outlog/internal/admin/capturestate"
	"outlog/internal/base/pages"
	"outlog/internal/base/platform"
	"outlog/internal/run/appfile"
	"outlog/internal/run/intake"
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
	scan    *scan // nil between scans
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
func newTable(file *appfile.Reader, spec Spec, db *store.Engine, r capturestate.Record) *table {
	t := &table{
		tableReader: newTableReader(file, spec, r),
		copy:        tableCopy{db: db, reader: db.Reader(), tableID: r.ID, layouts: r.Layouts},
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

// hasWork reports whether the table should scan now. request is the table's stored record if an
// operator has accepted deletions or requested a snapshot, and the zero value otherwise.
func (t *table) hasWork(request capturestate.Record) bool {
	state := t.status.Load().State
	hasAcceptedDeletions := request.AcceptedDeletions > 0 && state == capturestate.NeedsAccept
	isSnapshotDue := request.Resending && state == capturestate.Watching
	isRetryDue := !t.retryAt.IsZero() && !time.Now().Before(t.retryAt)
	return t.scan != nil || t.scanDue || t.needsRescan || hasAcceptedDeletions || isSnapshotDue || isRetryDue
}

// runTimeSlice begins or continues a scan for one time slice, and reports whether the scan has work
// left. hasRequest is true if an operator's request for this table is pending.
func (t *table) runTimeSlice(ctx context.Context, hasRequest bool) (more bool, err error) {
	startedAt := time.Now()
	if t.scan == nil {
		if t.scan, err = t.beginScan(ctx, hasRequest); err != nil {
			return false, err
		}
	}

	s := t.scan
	more, err = s.runUntil(ctx, startedAt.Add(timeSlice))
	s.duration += time.Since(startedAt)
	if more {
		return true, nil
	}

	t.scan = nil
	return false, s.finish(ctx, err)
}

// runUntil runs at least one step, and continues until the scan ends or the deadline passes. It
// reports whether the scan has work left. An error ends the scan.
func (s *scan) runUntil(ctx context.Context, deadline time.Time) (more bool, err error) {
	for {
		more, err = s.step(ctx)
		if err != nil {
			return false, err
		}
		if !more || !time.Now().Before(deadline) {
			return more, nil
		}
	}
}

// beginScan returns a new scan of the pages that have changed since the last scan began. hasRequest
// is true if an operator has accepted deletions or requested a snapshot.
func (t *table) beginScan(ctx context.Context, hasRequest bool) (*scan, error) {
	t.scanDue = false
	if err := t.refreshInputs(ctx, hasRequest); err != nil {
		return nil, err
	}

	s := &scan{
		table:          t,
		schema:         t.schema,
		plan:           t.inputs.plan,
		record:         t.inputs.record,
		fileID:         t.fileState.fileID,
		fileSize:       t.fileState.info.Size(),
		sawEveryCommit: !t.changes.Incomplete && !t.lastScanFailed,
	}

	if s.plan.ignoredRenames != nil && !t.warnedOfRenames {
		t.warnedOfRenames = true
		t.logger.Warn(
			"entries of renamed are ignored, because the old column was not captured or the table lacks the new one",
			"entries", s.plan.ignoredRenames)
	}

	t.prepareWalker()
	return s, nil
}

// prepareWalker tells t.walker, which reads the rows of changed pages, what the next scan must
// read. It sets inFullScan if that may be the whole table.
func (t *table) prepareWalker() {
	if t.walker == nil || t.walker.schema != t.schema {
		t.walker = newTableWalker(t.schema)
		t.inFullScan = true
	}

	// A new schema version is the only sign of a VACUUM, after which all pages must be read again.
	// That makes no difference to a walker without a page tree, which always reads every row.
	if t.walker.tree != nil && t.walker.schemaVersion != t.migration.schemaVersion {
		t.walker.schemaVersion = t.migration.schemaVersion
		t.inFullScan = true
	}

	t.walker.startScan(t.changes)
	t.changes = pages.Changes{}

	// The last scan has skipped rows whose aggregate id belonged to another row. Read them again,
	// because that other row may be gone by now.
	for _, span := range t.skipped.spans {
		t.walker.invalidate(span.first(), span.through)
	}
	t.skipped = skippedRows{}
}

// refreshInputs reloads what a scan starts with, if it may be out of date: the table's schema, the
// copy's row counts, and the table's record in capture_tables. After an ordinary commit it runs no
// query. hasRequest is true if an operator has written a request into that record.
func (t *table) refreshInputs(ctx context.Context, hasRequest bool) error {
	schemaMayDiffer := t.mayBeRedefined || t.fileState.schemaVersion != t.migration.schemaVersion
	if t.walker == nil || t.lastScanFailed || schemaMayDiffer {
		t.mayBeRedefined = false
		if err := t.read(ctx, nil, nil); err != nil { // This only refreshes the schema.
			return err
		}
	}

	// A transaction that returned an error may have committed anyway.
	if t.lastScanFailed {
		if err := t.copy.loadCounts(ctx); err != nil {
			return err
		}
	}

	hadRequest := t.inputs.record.AcceptedDeletions > 0 || t.inputs.record.Resending
	recordMayDiffer := hasRequest || hadRequest || t.lastScanFailed || t.copy.recordChanged
	if recordMayDiffer || t.inputs.schema != t.schema {
		return t.loadInputs(ctx)
	}
	return nil
}

// loadInputs reads the table's record from capture_tables, and caches it for the next scans. If the
// table's columns have changed, it also updates the record's layouts: the lists of columns with
// which the copy's rows were stored.
func (t *table) loadInputs(ctx context.Context) error {
	record, err := capturestate.ReadRecord(ctx, t.copy.reader, t.copy.tableID)
	if err != nil {
		return err
	}
	t.copy.recordChanged = false
	if record, err = t.initRecord(ctx, record); err != nil {
		return err
	}

	plan := t.schema.planLayouts(record.Layouts, t.Renamed)
	if !reflect.DeepEqual(record.Layouts, plan.layouts) {
		// A rename can change rows without changing any page. A new walker reads the whole table.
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

// finish stores and reports a scan's result, unless the scan has failed. A needsAcceptError is not
// a failure: the deletions only wait for an operator. finish returns scanErr, or the error from
// storing the result.
func (s *scan) finish(ctx context.Context, scanErr error) error {
	_, interruptedByMigration := errors.AsType[settlingError](scanErr)
	if !interruptedByMigration {
		s.migration.endMigrationIfSettled(s.limits.settleTime)
	}
	hasComparedAllRows := !s.walker.hasWork() && s.copy.index == indexExact
	if hasComparedAllRows {
		s.inFullScan = false
	}
	if isScanFailure(scanErr) {
		return scanErr
	}

	var err error
	held, isHeld := errors.AsType[needsAcceptError](scanErr)
	if isHeld {
		err = s.saveHeldResult(ctx, held)
	} else {
		err = s.saveCompleteResult(ctx)
	}
	if err != nil {
		return err
	}

	// Sync the first scan. If a power cut undid it, the next scan would count as the first, and
	// would mistake the changes made since for the table's initial content.
	wasFirstScan := s.record.FirstScan != firstScanDone // s.record is from the scan's start.
	if wasFirstScan {
		if err := s.copy.db.Sync(); err != nil {
			return fmt.Errorf("its first scan cannot be stored: %w", err)
		}
	}

	s.hasScanned = true
	if !isHeld { // The next mass deletion is measured against this state.
		s.copy.baselineRows = s.copy.rowCount
		s.copy.baselineFileID = s.fileID
		s.copy.baselineFileSize = s.fileSize
	}
	s.reportScanComplete()
	return scanErr
}

// saveHeldResult stores how many deletions wait for an operator to accept them, after a scan that
// has found most rows missing. It writes nothing if the table's record says that already.
func (s *scan) saveHeldResult(ctx context.Context, held needsAcceptError) error {
	hasNewCount := held.missingRows != s.record.HeldDeletions
	hasAcceptanceToClear := s.record.AcceptedDeletions > 0
	needsUpdate := hasNewCount || hasAcceptanceToClear || held.fileOverwritten
	if !needsUpdate {
		return nil
	}
	if held.fileOverwritten { // This id matches no file, so later scans treat the file as replaced too.
		s.copy.baselineFileID = overwrittenFileID
	}

	// ?3 is the number of deletions that were accepted when the scan began. That number was too low,
	// so clear it. If an operator has accepted another number since, keep the new number.
	return s.copy.updateRecord(ctx,
		`first_scan = 'done', held = ?2, accepted = iif(accepted = ?3, 0, accepted), app_file = ?4`,
		held.missingRows, s.record.AcceptedDeletions, s.copy.baselineFileID)
}

// saveCompleteResult stores that a scan has completed: no deletion waits for an operator any more,
// and the copy matches this file and schema version. After most scans the table's record says that
// already, so nothing is written.
func (s *scan) saveCompleteResult(ctx context.Context) error {
	wasFirstScan := s.record.FirstScan != firstScanDone
	wasHeld := s.record.AcceptedDeletions+s.record.HeldDeletions > 0
	hasNewSchema := s.record.SchemaVersion.Int64 != s.migration.schemaVersion
	hasNewFile := s.copy.baselineFileID != s.fileID
	needsUpdate := wasFirstScan || wasHeld || hasNewSchema || hasNewFile
	if !needsUpdate {
		return nil
	}

	return s.copy.updateRecord(ctx,
		`first_scan = 'done', held = 0, accepted = 0, schema_version = ?2, app_file = ?3`,
		s.migration.schemaVersion, s.fileID)
}

// initRecord stores the decisions that later scans must keep: how the first scan treats existing
// rows, and which columns `columns: all` stands for. If the copy is new or was restored from a
// backup, it also reports that some changes are unknown. It returns the updated record.
func (t *table) initRecord(ctx context.Context, record capturestate.Record) (capturestate.Record, error) {
	logFileID := platform.FileID(t.copy.db.Path())
	isFirstScan := record.FirstScan == ""
	isRestored := t.logRestored || record.LogFileID != logFileID
	columnsWereRenamed := len(t.Renamed) > 0 && !slices.Equal(record.AllColumns, t.schema.Columns)
	shouldStoreColumnList := t.All && (record.AllColumns == nil || columnsWereRenamed)
	if !shouldStoreColumnList && !isFirstScan && !isRestored {
		return record, nil
	}

	if shouldStoreColumnList {
		record.AllColumns = t.schema.Columns
	}
	if isFirstScan {
		record.FirstScan = t.firstScanKind()
		record.Since = new(t.copy.db.Now())
	}
	allColumns := sql.NullString{String: jsonList(record.AllColumns), Valid: record.AllColumns != nil}
	err := t.copy.updateRecord(ctx, `log_file = ?2, all_columns = ?3, first_scan = ?4, begun_at = ?5`,
		logFileID, allColumns, record.FirstScan, record.Since.UnixMicro())
	if err != nil {
		return record, err
	}

	if shouldStoreColumnList {
		t.wantedColumns = record.AllColumns
		if columns := t.schema.secretColumns(t.Table); len(columns) > 0 {
			t.logger.Warn("captured columns may hold secrets", "columns", columns)
		}
	}

	switch {
	case isFirstScan && record.FirstScan != kindCreated: // A table that was just created has no earlier changes.
		t.reportGap(NewCopy)
	case !isFirstScan && isRestored:
		t.reportGap(RestoredCopy)
	}
	t.logRestored = false
	return record, nil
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

// scheduleRetry records whether a scan has failed with err, and if so, when to retry it. If retryAt
// stays zero, only the next change of the file causes another scan.
func (t *table) scheduleRetry(err error) {
	t.lastScanFailed = isScanFailure(err)
	t.retryAt = time.Time{}
	if !t.lastScanFailed {
		return
	}

	settling, waitsForMigration := errors.AsType[settlingError](err)
	switch {
	case waitsForMigration: // A migration may be in progress.
		t.retryAt = time.Now().Add(settling.wait)
	case errors.Is(err, intake.ErrAbsent):
		t.creation.recordMissing()

		// If there is no file yet, the application will start by running its migrations. The
		// version -1 makes the first schema count as a change, so that the scan waits for them.
		if !t.migration.hasVersion {
			t.migration = migrationDetector{hasVersion: true, schemaVersion: -1}
		}
	case errors.Is(err, appfile.ErrTable):
		return // Only a migration can fix the table, and its commit triggers a scan.
	case errors.Is(err, intake.ErrBusy), errors.Is(err, store.ErrUnavailable):
		t.retryAt = time.Now().Add(shortRetryDelay)
	default:
		t.retryAt = time.Now().Add(longRetryDelay)
	}
}
