package intake

import (
	"context"
	"fmt"
	"time"

	"outlog/internal/admin/intakestate"
)

// maxRowsWithoutAsking is the number of rows above which a first start asks where to begin.
const maxRowsWithoutAsking = 100

// HasManyRows reports whether a table has so many rows that a first start asks the operator where
// to begin. b must be the table's first batch.
func (b Batch) HasManyRows() bool {
	return len(b.Rows) > maxRowsWithoutAsking || (b.HasMore() && b.Last-b.Rows[0].Number > maxRowsWithoutAsking)
}

// maxAgeWithoutAsking is the age of the first row above which a first start may ask where to begin.
const maxAgeWithoutAsking = 24 * time.Hour

// MayBeSent reports whether another program may have sent old rows, and marked them in a column of its own.
// b must be the table's first batch.
func (b Batch) MayBeSent() bool {
	if !b.HasOwnColumn || len(b.Rows) == 0 {
		return false
	}

	writtenAt := b.Rows[0].CreatedAt
	if writtenAt.IsZero() { // No row is newer than its file.
		writtenAt = b.Modified
	}
	return !writtenAt.IsZero() && time.Since(writtenAt) > maxAgeWithoutAsking
}

// chooseStart decides which of a new source's existing rows are skipped. It returns the last row to
// skip, or nil to import all rows. It returns a *FromError if the operator must decide.
func (r *resolver) chooseStart(ctx context.Context, record sourceRecord, batch Batch) (*Row, error) {
	if r.opts.From == Beginning || len(batch.Rows) == 0 {
		return nil, nil
	}
	hasKnownRows, err := r.hasKnownRows(ctx, record, batch.Rows)
	if err != nil {
		return nil, err
	}
	if hasKnownRows { // The import will recognise the duplicates, so nothing needs skipping.
		return nil, nil
	}

	if r.opts.From == "" && batch.MayBeSent() {
		return nil, &FromError{Source: r.source.Name(), Rows: len(batch.Rows)}
	}

	// awaitedAt is the time at which outlog began to wait for the file, or else 0 or operatorAsked.
	// If outlog had to wait, --from now refers to that time. Otherwise it refers to the mark, which
	// is the table's last row from before the application started.
	awaitedAt := record.awaitedAt
	wasAwaited := awaitedAt > 0
	if r.opts.Marks != nil && !wasAwaited && !r.hasWaitedInThisRun() {
		lastSkipped, isDecided, err := r.startAtMark(ctx)
		if err != nil {
			return nil, err
		}
		if isDecided {
			return lastSkipped, nil
		}
		if r.opts.From == Now {
			awaitedAt = r.opts.Marks.At.UnixMicro()
		}
	}

	switch {
	case r.opts.From == "" && awaitedAt > 0: // The source has appeared after the first start.
		return nil, nil
	case r.opts.From == "":
		return nil, r.askIfManyRows(batch)
	case awaitedAt == operatorAsked && r.hasWaitedInThisRun(): // This process has asked, and the answer needs a restart.
		return nil, r.askIfManyRows(batch)
	}
	return r.startFromNow(ctx, batch, awaitedAt)
}

// startFromNow returns the last row that --from now skips, or nil for none. That is usually the
// table's last row. But if the file was missing or unreadable at the start, awaitedAt is the time
// of that start in Unix microseconds, and only older rows are skipped.
func (r *resolver) startFromNow(ctx context.Context, batch Batch, awaitedAt int64) (*Row, error) {
	found, err := r.source.Find(ctx, []int64{batch.Last})
	if err != nil {
		return nil, err
	}
	lastRow := found[0]
	if lastRow == nil {
		return nil, fmt.Errorf("%s %w: it has changed meanwhile", r.source.Name(), ErrBusy)
	}
	if awaitedAt <= 0 {
		return lastRow, nil
	}

	// A file that appears late may have rows from before the start, which are skipped, and rows
	// from after the start, which are imported.
	startTime := time.UnixMicro(awaitedAt)
	isOld := func(row *Row) bool {
		return !row.CreatedAt.IsZero() && row.CreatedAt.Before(startTime.Truncate(time.Second))
	}
	allAreOld := batch.Modified.Before(startTime.Add(-modTimeTolerance)) || isOld(lastRow)
	if allAreOld {
		return lastRow, nil
	}

	// Some rows may be new. If the file has appeared during this run with many rows, ask the operator.
	if r.hasWaitedInThisRun() {
		if err := r.askIfManyRows(batch); err != nil {
			return nil, err
		}
	}

	var lastSkipped *Row
	for i := 0; i < len(batch.Rows) && isOld(&batch.Rows[i]); i++ {
		lastSkipped = &batch.Rows[i]
	}
	return lastSkipped, nil
}

// hasWaitedInThisRun reports whether this process has already registered the new source while it was
// unreadable.
func (r *resolver) hasWaitedInThisRun() bool { return r.record.current().id != 0 }

// askIfManyRows returns a *FromError if the table has too many rows to import them without asking.
func (r *resolver) askIfManyRows(batch Batch) error {
	if !batch.HasManyRows() {
		return nil
	}
	return &FromError{Source: r.source.Name(), Rows: len(batch.Rows)}
}

// hasKnownRows reports whether the log has imported some of a new source's rows from another file.
// The caller then ignores --from, and reads the source from its beginning, because only such a read
// detects that a tenant's file is a copy.
func (r *resolver) hasKnownRows(ctx context.Context, record sourceRecord, rows []Row) (bool, error) {
	isKnown, err := r.anyKeyImported(ctx, rows)
	if err != nil {
		return false, err
	}
	if isKnown || r.opts.tenant == "" {
		return isKnown, nil
	}

	record.tenant = r.opts.tenant // A new record does not have the name yet.
	original, err := record.findOriginal(ctx, r.reader, rows)
	if err != nil {
		return false, err
	}
	return original.isCopy(), nil
}

// modTimeTolerance is how far the time of a file may lag behind the clock.
const modTimeTolerance = 20 * time.Millisecond

// operatorAsked is the value of sourceRecord.awaitedAt once the operator has been asked where to
// begin.
const operatorAsked = -1

// anyKeyImported reports whether the event_id of one of the rows is a UUID or ULID that the log has
// already imported from a file in the settings. It does not search the rows of tenants.
func (r *resolver) anyKeyImported(ctx context.Context, rows []Row) (isKnown bool, err error) {
	// Those files share scope 0. Early releases recorded their rows in intake_known.
	const query = `
		SELECT EXISTS (SELECT 1 FROM intake_imported WHERE key = ? AND scope = 0)
			OR EXISTS (SELECT 1 FROM intake_known WHERE event_id = ?)`

	for _, row := range rows {
		key, isGlobal := intakestate.CanonicalKey(row.KeyText)
		if !isGlobal {
			continue
		}

		id := intakestate.EventIDFromKey(row.Key, row.IDTime)
		if err := r.reader.QueryRowContext(ctx, query, intakestate.Hash64(key), id[:]).Scan(&isKnown); err != nil {
			return false, err
		}
		if isKnown {
			return true, nil
		}
	}
	return false, nil
}

// reportExistingRows logs what will happen to the rows that a new source already has. If the log
// has events, the messages must neither call the data directory new nor advise deleting it.
func (r *resolver) reportExistingRows(batch Batch, lastSkipped *Row, logHasEvents bool) {
	if lastSkipped != nil {
		advice := "if this data directory replaces a lost one, " +
			"stop outlog, delete the directory and start with --from beginning"
		if logHasEvents {
			advice = "to deliver one of them, insert it again with a new event_id"
		}
		r.opts.Logger.Warn("--from now skips the rows that were already in the table; "+
			"they are not delivered and not deleted", "through_row", lastSkipped.Number, "advice", advice)
		return
	}
	if len(batch.Rows) == 0 {
		return
	}

	earlierRowsDeleted := batch.Rows[0].Number > 1 // outlog has probably deleted them.
	isListedFile := r.opts.tenant == ""
	switch {
	case earlierRowsDeleted && !logHasEvents:
		r.reportNewDataDir("the data directory is new, but the table was used before: " + lostDataDirWarning)
	case earlierRowsDeleted && isListedFile:
		r.opts.Logger.Warn("the rows that are already in the table will be delivered",
			"note", "if another data directory has read this file, its events may be sent again with the same ids")
	case isListedFile:
		r.opts.Logger.Info("the rows that are already in the table will be delivered")
	}
}

const lostDataDirWarning = "events may be sent again with the same ids, aggregate versions start again at 1, " +
	"and generated signing secrets are new unless their files were kept"
