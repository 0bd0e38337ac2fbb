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
	schema int64 // PRAGMA schema_version
	info   fs.FileInfo
	fileID string // platform.FileID
}

// arrival decides whether the rows of a table that was missing at the start are new. They are if
// the application has made the table meanwhile, and not if an old file was put into place. File
// times cannot tell, because a copy is as recent as a new file.
type arrival struct {
	missedAt time.Time   // when this process first found the table missing
	origin   fs.FileInfo // a file in which the table has no old rows, or nil
	decided  fs.FileInfo // a file in which the table was seen, or nil
}

func (a *arrival) miss() {
	if a.missedAt.IsZero() {
		a.missedAt = time.Now()
	}
}

// isNew reports whether the table has only new rows.
func (a *arrival) isNew(s fileState) bool {
	return !a.missedAt.IsZero() && os.SameFile(a.origin, s.info)
}

// manyRows is too many for a table that an application has made a moment ago. A restore through
// SQLite takes locks too.
const manyRows = 100

// watch looks for proof that a table is new. A file that has other tables but not this one is
// proof. So is a table that is empty at first sight, or has few rows in a file that a program has
// just written and locked. A file without any table is none, because a copy begins like that.
// An expected table needs no lock, because a short migration may have ended already.
func (a *arrival) watch(ctx context.Context, at appfile.Snapshot, table string, s fileState, expected bool) {
	if os.SameFile(a.decided, s.info) {
		return
	}
	d, err := definitionOf(ctx, at, table)
	isNew := at.Schema > 0
	if err == nil && d.root != 0 {
		var rows int64
		rows, err = countUpTo(ctx, at, table, manyRows)
		justWritten := (at.Locked || expected) && at.Modified.After(a.missedAt.Add(-time.Second)) // file times are coarse
		isNew = rows == 0 || (rows < manyRows && justWritten)
	}
	if err != nil { // the table's own scan reports it, and the other tables must continue
		return
	}
	if isNew {
		a.origin = s.info
	}
	if d.kind != "" {
		a.decided = s.info
	}
}
