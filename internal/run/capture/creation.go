package capture

import (
	"context"
	"io/fs"
	"os"
	"time"

	"outlog/internal/run/appfile"
)

// fileState describes the application's file at the time of one poll.
type fileState struct {
	schemaVersion int64 // PRAGMA schema_version
	info          fs.FileInfo
	fileID        string // platform.FileID
}

// creationDetector decides whether the rows of a table that was missing at startup are new. They
// are new if the application has created the table since, but not if an old database file was
// put in place. File times alone cannot tell the two apart, because a copied file is recent too.
type creationDetector struct {
	// missingSince is when this process first found the table missing.
	missingSince time.Time

	// createdIn is a file in which the table is known to have no old rows, or nil.
	createdIn fs.FileInfo

	// seenIn is a file in which the table was found, or nil. The decision for that file is final.
	seenIn fs.FileInfo
}

func (d *creationDetector) recordMissing() {
	if d.missingSince.IsZero() {
		d.missingSince = time.Now()
	}
}

// isNew reports whether the table has only new rows.
func (d *creationDetector) isNew(file fileState) bool {
	return !d.missingSince.IsZero() && os.SameFile(d.createdIn, file.info)
}

// newTableRowLimit is the number of rows from which a table no longer counts as just created. A
// lock on the file is not enough evidence, because a restore through SQLite takes locks too.
const newTableRowLimit = 100

// observe looks for evidence that the application has just created a table, as opposed to an old
// file being put in place. Only then do the table's first rows become "created" events. It records
// such a file in d.createdIn. Any of these is enough:
//
//   - The file has other tables, but not this one. A file without any table proves nothing,
//     because a file that is being copied starts out empty too.
//   - The table is empty when it is first seen.
//   - The table has few rows, and another program has just written and locked the file. If outlog
//     expects the application to create the table, no lock is required, because a short migration
//     may have ended already.
//
// Errors are ignored, so that the other tables continue. The table's own scan reports them.
func (d *creationDetector) observe(
	ctx context.Context, snap appfile.Snapshot, table string, file fileState, expectsCreation bool,
) {
	if os.SameFile(d.seenIn, file.info) {
		return // The table was seen in this file before, and that decision is final.
	}

	def, err := readDefinition(ctx, snap, table)
	if err != nil {
		return
	}

	hasTables := snap.Schema > 0 // The schema version is 0 until the file gets its first table.
	isNew := hasTables           // This applies if the file lacks this table.
	if def.isOrdinaryTable() {
		rowCount, err := countUpTo(ctx, snap, table, newTableRowLimit)
		if err != nil {
			return
		}
		justWritten := snap.Modified.After(d.missingSince.Add(-time.Second)) // File times are coarse.
		byApplication := snap.Locked || expectsCreation
		isNew = rowCount == 0 || (rowCount < newTableRowLimit && justWritten && byApplication)
	}

	if isNew {
		d.createdIn = file.info
	}
	if def.exists() {
		d.seenIn = file.info
	}
}
