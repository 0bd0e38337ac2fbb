package capture

import (
	"context"
	"errors"
	"fmt"

	"outlog/internal/base/human"
	"outlog/internal/base/platform"
	"outlog/internal/source/appfile"
	"outlog/internal/source/capturestate"
)

// The deletion guard holds a mass deletion until an operator accepts it. The application may only
// be refilling the table, or may have started on an empty file by mistake.

// needsAcceptError reports that a table's deletions are held.
type needsAcceptError struct {
	missingRows, baselineRows int64
	addedRows                 int64 // The rows that the copy has gained since the baseline.

	// fileEmptied is true if the deletions are held only because the whole file has lost most rows.
	fileEmptied bool

	// fileOverwritten is true if this scan found that an empty file may have been copied over the
	// application's file.
	fileOverwritten bool
}

func (e needsAcceptError) Error() string {
	text := fmt.Sprintf("%s of its %s rows are gone",
		human.Number(e.missingRows), human.Number(max(e.missingRows, e.baselineRows)))
	if e.fileEmptied {
		text += " along with most rows of the file"
	}
	text += ", and their deletion has not been accepted"
	if e.addedRows > 0 {
		text += "; its copy also has " + human.Count(e.addedRows, "row with a new id", "rows with new ids")
	}
	return text
}

// overwrittenFileID is stored instead of the id of an overwritten file, which then counts as replaced
// until a scan is not held.
const overwrittenFileID = "overwritten"

// errRescan ends a scan whose count of missing rows may be too low.
var errRescan = errors.New("the table must be scanned again before its rows are deleted")

// runDeletionGuard returns a needsAcceptError or errRescan if the missing rows must not be deleted
// yet.
func (s *scan) runDeletionGuard(ctx context.Context) error {
	if s.record.FirstScan != firstScanDone {
		s.copy.baselineRows = s.copy.rowCount
	}
	gone := s.copy.missingCount
	if gone == 0 || s.Deletions == Send {
		return nil
	}
	fileID := platform.FileID(s.file.Name())
	if err := s.checkMassDeletion(ctx, gone, fileID); err != nil {
		return err
	}
	// A table that was emptied during the scan has lost further rows in the parts that were read first.
	if !s.needsRescan && (gone >= capturestate.MassDeletionRows || fileID != s.fileID) && (s.scanDue || s.file.Changed()) {
		return errRescan
	}
	return nil
}

// checkMassDeletion returns a needsAcceptError if some deletions need an operator's consent. The application may be
// refilling the table, or may have started on an empty file by mistake. Measure uses this rule too.
func (s *scan) checkMassDeletion(ctx context.Context, gone int64, fileID string) (err error) {
	rows, holds := s.copy.baselineRows, s.Deletions != Ignore
	refusal := needsAcceptError{missingRows: gone, baselineRows: rows, addedRows: s.copy.rowCount - rows}
	switch {
	case 2*gone <= rows || s.Deletions == Send:
		return nil
	case s.record.Accepted > 0: // a consent also covers a few more rows, or it would always be out of date on a busy table
		if gone-s.record.Accepted >= capturestate.MassDeletionRows {
			return refusal
		}
		return nil
	case holds && gone >= capturestate.MassDeletionRows:
		return refusal
	}
	otherFile := s.copy.baselineFileID != "" && fileID != s.copy.baselineFileID
	olderSchema := s.migration.version < s.record.SchemaVersion.Int64
	replaced := s.record.FirstScan == firstScanDone && (otherFile || olderSchema)
	if !replaced && s.record.FirstScan == firstScanDone && s.record.Deletions == 0 && gone >= rows {
		if refusal.fileOverwritten, err = s.mayBeOverwritten(ctx); err != nil {
			return err
		}
	}
	if replaced = replaced || refusal.fileOverwritten; !holds && !replaced {
		return nil
	}
	lost, all, err := s.estimateFileLoss(ctx, gone, rows)
	if err != nil {
		return err
	}
	refusal.fileEmptied = 2*lost > all && (replaced || lost >= capturestate.MassDeletionRows)
	stillHeld := holds && s.record.Deletions > 0
	if refusal.fileEmptied || stillHeld {
		return refusal
	}
	return nil
}

// minRowsForOverwrite is the number below which an application often deletes all its rows.
const minRowsForOverwrite = 10

// mayBeOverwritten reports whether an empty file may have been copied over the application's, which
// keeps its id. Every captured table that had rows must be empty. That is common for one table while
// outlog runs, so it then takes several tables, or a file that has shrunk without any vacuum.
func (s *scan) mayBeOverwritten(ctx context.Context) (may bool, err error) {
	sameSchema := s.migration.version == s.record.SchemaVersion.Int64
	if s.hasScanned && s.sawEveryCommit && !s.changes.Incomplete && sameSchema {
		return false, nil
	}
	err = s.read(ctx, s.schema, func(ctx context.Context, at appfile.Snapshot) error {
		may = false
		var emptied, autoVacuum int
		var had int64
		for _, t := range s.peers {
			if t != s.table && t.copy.baselineRows == 0 {
				continue
			} else if has, err := t.countRowsUpTo(ctx, at, 1); has > 0 || err != nil {
				return err
			}
			emptied++
			had += t.copy.baselineRows
		}
		err := at.QueryRowContext(ctx, `PRAGMA auto_vacuum`).Scan(&autoVacuum)
		shrunk := s.fileSize < s.copy.baselineFileSize && sameSchema && autoVacuum == 0
		may = had >= minRowsForOverwrite && (!s.hasScanned || emptied > 1 || shrunk)
		return err
	})
	return may, err
}

// countRowsUpTo counts the table's rows in the application's file, up to a limit. It returns 0 if
// the table is missing.
func (t *table) countRowsUpTo(ctx context.Context, snap appfile.Snapshot, limit int64) (int64, error) {
	def, err := readDefinition(ctx, snap, t.Table)
	if err != nil {
		return 0, err
	}
	if def.rootPage == 0 {
		return 0, nil
	}
	return countUpTo(ctx, snap, t.Table, limit)
}

// sampleRowsPerTable limits how many rows of each table estimateFileLoss counts.
const sampleRowsPerTable = 1000

// estimateFileLoss estimates how many rows the file's guarded tables have lost, and how many they had. It
// counts in the file, because waiting for the scan of a large table would delay a small one.
func (s *scan) estimateFileLoss(ctx context.Context, gone, rows int64) (lost, all int64, err error) {
	err = s.read(ctx, s.schema, func(ctx context.Context, at appfile.Snapshot) error {
		all = min(max(rows, gone), sampleRowsPerTable)
		lost = all * gone / max(rows, gone)
		for _, other := range s.peers {
			had := min(other.copy.baselineRows, sampleRowsPerTable)
			if other == s.table || had == 0 || other.Deletions == Send || other.Deletions == Ignore {
				continue
			}
			has, err := other.countRowsUpTo(ctx, at, had)
			if err != nil {
				return err
			}
			lost = lost + had - has
			all += had
		}
		return nil
	})
	return lost, all, err
}
