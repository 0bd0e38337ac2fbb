package capture

import (
	"context"
	"io/fs"
	"os"
	"time"

	"outlog/internal/source/appfile"
)

// fileState is the application's file as a read after a commit has found it.
type fileState struct {
	schemaVersion int64 // PRAGMA schema_version
	info          fs.FileInfo
	fileID        string // platform.FileID
}

// creationDetector decides whether the rows of a table that was missing at the start are new. They are if
// the application has made the table meanwhile, and not if an old file was put into place. File
// times cannot tell, because a copy is as recent as a new file.
type creationDetector struct {
	missingSince time.Time   // when this process first found the table missing
	createdIn    fs.FileInfo // a file in which the table has no old rows, or nil
	seenIn       fs.FileInfo // a file in which the table was seen, or nil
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

// newTableRowLimit is too many for a table that an application has made a moment ago. A restore through
// SQLite takes locks too.
const newTableRowLimit = 100

// observe looks for proof that a table is new. A file that has other tables but not this one is
// proof. So is a table that is empty at first sight, or has few rows in a file that a program has
// just written and locked. A file without any table is none, because a copy begins like that.
// An expected table needs no lock, because a short migration may have ended already.
func (d *creationDetector) observe(ctx context.Context, snap appfile.Snapshot, table string, file fileState, expected bool) {
	if os.SameFile(d.seenIn, file.info) {
		return
	}
	def, err := readDefinition(ctx, snap, table)
	isNew := snap.Schema > 0
	if err == nil && def.rootPage != 0 {
		var rows int64
		rows, err = countUpTo(ctx, snap, table, newTableRowLimit)
		justWritten := (snap.Locked || expected) && snap.Modified.After(d.missingSince.Add(-time.Second)) // file times are coarse
		isNew = rows == 0 || (rows < newTableRowLimit && justWritten)
	}
	if err != nil { // the table's own scan reports it, and the other tables must continue
		return
	}
	if isNew {
		d.createdIn = file.info
	}
	if def.kind != "" {
		d.seenIn = file.info
	}
}
