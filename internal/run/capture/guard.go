package capture

import (
	"context"
	"errors"
	"fmt"

	"outlog/internal/admin/capturestate"
	"outlog/internal/base/human"
	"outlog/internal/base/platform"
	"outlog/internal/run/appfile"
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

// isScanFailure reports whether a scan that ended with err has failed. Held deletions are not a
// failure.
func isScanFailure(err error) bool {
	if _, isHeld := errors.AsType[needsAcceptError](err); isHeld {
		return false
	}
	return err != nil
}

// overwrittenFileID replaces the baseline's file id when the file was overwritten. It matches no
// real id, so the file counts as replaced until a scan ends without held deletions.
const overwrittenFileID = "overwritten"

// errRescan ends a scan whose count of missing rows may be too low.
var errRescan = errors.New("the table must be scanned again before its rows are deleted")

// runDeletionGuard prevents a flood of deletion events from a table that was emptied by mistake. It
// returns a needsAcceptError if an operator must accept the deletions first. It returns errRescan
// if the missing rows must be counted again.
func (s *scan) runDeletionGuard(ctx context.Context) error {
	if s.record.FirstScan != firstScanDone { // No earlier scan has set the count to measure losses against.
		s.copy.baselineRows = s.copy.rowCount
	}
	missing := s.copy.missingCount
	if missing == 0 || s.Deletions == Send {
		return nil
	}

	fileID := platform.FileID(s.file.Name())
	if err := s.checkMassDeletion(ctx, missing, fileID); err != nil {
		return err
	}

	// The table may have been emptied during this scan. Rows that the scan had already read are then
	// not counted as missing. So repeat a suspicious scan once if the file has changed meanwhile.
	isSuspicious := missing >= capturestate.MassDeletionRows || fileID != s.fileID
	isSecondScan := s.needsRescan
	if isSecondScan || !isSuspicious {
		return nil
	}
	changedDuringScan := s.scanDue || s.file.Changed()
	if changedDuringScan {
		return errRescan
	}
	return nil
}

// checkMassDeletion returns a needsAcceptError if an operator must accept the deletion of the
// missing rows. Two conditions must hold:
//
//   - The table has lost more than half of its rows.
//   - At least MassDeletionRows rows are missing, or the whole file has lost most rows.
func (s *scan) checkMassDeletion(ctx context.Context, missing int64, fileID string) error {
	baseline := s.copy.baselineRows
	lostMostRows := 2*missing > baseline
	if !lostMostRows || s.Deletions == Send {
		return nil
	}
	holdErr := needsAcceptError{
		missingRows:  missing,
		baselineRows: baseline,
		addedRows:    s.copy.rowCount - baseline,
	}

	// An acceptance covers a few more rows than the operator saw. On a busy table it would
	// otherwise always be out of date.
	if s.record.AcceptedDeletions > 0 {
		if missing-s.record.AcceptedDeletions >= capturestate.MassDeletionRows {
			return holdErr
		}
		return nil
	}

	if s.Deletions != Ignore && missing >= capturestate.MassDeletionRows {
		return holdErr
	}
	return s.checkEmptiedFile(ctx, holdErr, fileID)
}

// checkEmptiedFile detects that the application has started on an empty file by mistake. It is
// called for a table that has lost most rows, but is small or has `deletions: ignore`. It returns
// holdErr, which makes the deletions wait for an operator, if the whole file has lost most rows
// too, or if the deletions are waiting already.
func (s *scan) checkEmptiedFile(ctx context.Context, holdErr needsAcceptError, fileID string) error {
	replaced, overwritten, err := s.detectReplacedFile(ctx, holdErr.missingRows, fileID)
	if err != nil {
		return err
	}

	// Ignored deletions matter only in a replaced file: all rows would count as created again when
	// the right file returns.
	holdsDeletions := s.Deletions != Ignore
	if !holdsDeletions && !replaced {
		return nil
	}

	lost, total, err := s.estimateFileLoss(ctx, holdErr.missingRows, holdErr.baselineRows)
	if err != nil {
		return err
	}

	holdErr.fileOverwritten = overwritten
	fileLostMostRows := 2*lost > total
	holdErr.fileEmptied = fileLostMostRows && (replaced || lost >= capturestate.MassDeletionRows)
	alreadyHeld := holdsDeletions && s.record.HeldDeletions > 0
	if holdErr.fileEmptied || alreadyHeld {
		return holdErr
	}
	return nil
}

// detectReplacedFile reports whether rows are missing because the application's file was replaced
// by another. overwritten is also true if that seems to have happened in place, as with
// `cp empty.db app.db`, which keeps the file's id.
func (s *scan) detectReplacedFile(
	ctx context.Context, missing int64, fileID string,
) (replaced, overwritten bool, err error) {
	if s.record.FirstScan != firstScanDone {
		return false, false, nil
	}

	// Compare with the last scan before the loss. A file's schema version never decreases.
	isOtherFile := s.copy.baselineFileID != "" && fileID != s.copy.baselineFileID
	hasOlderSchema := s.migration.schemaVersion < s.record.SchemaVersion.Int64
	if isOtherFile || hasOlderSchema {
		return true, false, nil
	}

	justLostAllRows := s.record.HeldDeletions == 0 && missing >= s.copy.baselineRows
	if !justLostAllRows {
		return false, false, nil
	}
	overwritten, err = s.mayBeOverwritten(ctx)
	return overwritten, overwritten, err
}

// minRowsForOverwrite is how many rows a file must lose to count as overwritten. An application
// with fewer rows often deletes them all.
const minRowsForOverwrite = 10

// mayBeOverwritten reports whether an empty file may have been copied over the application's file.
// That keeps the file's id. So the sign is that all captured tables are empty now, in a way that
// ordinary deletions are unlikely to explain.
func (s *scan) mayBeOverwritten(ctx context.Context) (overwritten bool, err error) {
	// Deletions that were seen in the WAL came through SQLite, and not from cp.
	sameSchema := s.migration.schemaVersion == s.record.SchemaVersion.Int64
	seenInWAL := s.hasScanned && s.sawEveryCommit && !s.changes.Incomplete
	if seenInWAL && sameSchema {
		return false, nil
	}

	err = s.read(ctx, s.schema, func(ctx context.Context, snap appfile.Snapshot) error {
		overwritten = false // The transaction may be retried.

		emptiedTables, lostRows, err := s.countLossIfAllEmpty(ctx, snap)
		if err != nil {
			return err
		}
		if emptiedTables == 0 {
			return nil
		}

		var autoVacuum int
		if err := snap.QueryRowContext(ctx, `PRAGMA auto_vacuum`).Scan(&autoVacuum); err != nil {
			return err
		}

		// Applications often empty a single table while outlog runs, so that is not enough.
		happenedWhileStopped := !s.hasScanned
		shrankWithoutVacuum := s.fileSize < s.copy.baselineFileSize && sameSchema && autoVacuum == 0
		isUnusual := happenedWhileStopped || emptiedTables > 1 || shrankWithoutVacuum
		overwritten = lostRows >= minRowsForOverwrite && isUnusual
		return nil
	})
	return overwritten, err
}

// countLossIfAllEmpty returns how many captured tables were emptied, and how many rows they had.
// It returns zeros if this table, or another table that had rows, is not empty.
func (s *scan) countLossIfAllEmpty(
	ctx context.Context, snap appfile.Snapshot,
) (emptiedTables int, lostRows int64, err error) {
	for _, peer := range s.peers {
		if peer != s.table && peer.copy.baselineRows == 0 {
			continue // This other table was empty before.
		}
		rowCount, err := peer.countRowsUpTo(ctx, snap, 1)
		if err != nil {
			return 0, 0, err
		}
		if rowCount > 0 {
			return 0, 0, nil // One table with rows shows that the file is not empty.
		}
		emptiedTables++
		lostRows += peer.copy.baselineRows
	}
	return emptiedTables, lostRows, nil
}

// countRowsUpTo counts the table's rows in the application's file, up to a limit. It returns 0 if
// the table is missing.
func (t *table) countRowsUpTo(ctx context.Context, snap appfile.Snapshot, limit int64) (int64, error) {
	def, err := readDefinition(ctx, snap, t.Table)
	if err != nil {
		return 0, err
	}
	if !def.isOrdinaryTable() {
		return 0, nil
	}
	return countUpTo(ctx, snap, t.Table, limit)
}

// sampleRowsPerTable limits how many rows of each table estimateFileLoss counts.
const sampleRowsPerTable = 1000

// estimateFileLoss estimates how many rows all captured tables of the file have lost, and how many
// they had. The scanned table has lost missingRows out of baselineRows. Each table contributes at
// most sampleRowsPerTable rows.
//
// It counts the other tables' rows in the application's file, because their scans may take long.
func (s *scan) estimateFileLoss(ctx context.Context, missingRows, baselineRows int64) (lost, total int64, err error) {
	err = s.read(ctx, s.schema, func(ctx context.Context, snap appfile.Snapshot) error {
		// This table's loss is known, and is scaled down to the sample size.
		ownRows := max(baselineRows, missingRows)
		total = min(ownRows, sampleRowsPerTable)
		lost = total * missingRows / ownRows

		for _, peer := range s.peers {
			rowsBefore := min(peer.copy.baselineRows, sampleRowsPerTable)
			isGuarded := peer.Deletions != Send && peer.Deletions != Ignore // It has the default, `hold`.
			if peer == s.table || rowsBefore == 0 || !isGuarded {
				continue
			}

			rowsNow, err := peer.countRowsUpTo(ctx, snap, rowsBefore)
			if err != nil {
				return err
			}
			lost += rowsBefore - rowsNow
			total += rowsBefore
		}
		return nil
	})
	return lost, total, err
}
