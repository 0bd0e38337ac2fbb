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

// needsAcceptError says that a table's deletions wait for an operator.
type needsAcceptError struct {
	gone, rows  int64
	added       int64 // rows that the copy has gained meanwhile
	emptied     bool  // they wait only because the file as a whole has lost most rows
	overwritten bool  // this scan has found that an empty file may have been copied over it
}

func (e needsAcceptError) Error() string {
	text := fmt.Sprintf("%s of its %s rows are gone", human.Number(e.gone), human.Number(max(e.gone, e.rows)))
	if e.emptied {
		text += " along with most rows of the file"
	}
	text += ", and their deletion has not been accepted"
	if e.added > 0 {
		text += "; its copy also has " + human.Count(e.added, "row with a new id", "rows with new ids")
	}
	return text
}

// overwrittenFile is stored instead of the id of an overwritten file, which then counts as replaced
// until a scan is not held.
const overwrittenFile = "overwritten"

// errRecount ends a scan whose count of missing rows may be too low.
var errRecount = errors.New("the table must be scanned again before its rows are deleted")

// guard returns a needsAcceptError or errRecount if the missing rows must not be deleted yet.
func (s *scan) guard(ctx context.Context) error {
	if s.record.FirstScan != done {
		s.copy.before = s.copy.rows
	}
	gone := s.copy.missing
	if gone == 0 || s.Deletions == Send {
		return nil
	}
	fileID := platform.FileID(s.file.Name())
	if err := s.guardDeletions(ctx, gone, fileID); err != nil {
		return err
	}
	// A table that was emptied during the scan has lost further rows in the parts that were read first.
	if !s.recounting && (gone >= capturestate.ManyDeletions || fileID != s.fileID) && (s.due || s.file.Changed()) {
		return errRecount
	}
	return nil
}

// guardDeletions returns a needsAcceptError if some deletions need an operator's consent. The application may be
// refilling the table, or may have started on an empty file by mistake. Measure uses this rule too.
func (s *scan) guardDeletions(ctx context.Context, gone int64, fileID string) (err error) {
	rows, holds := s.copy.before, s.Deletions != Ignore
	refusal := needsAcceptError{gone: gone, rows: rows, added: s.copy.rows - rows}
	switch {
	case 2*gone <= rows || s.Deletions == Send:
		return nil
	case s.record.Accepted > 0: // a consent also covers a few more rows, or it would always be out of date on a busy table
		if gone-s.record.Accepted >= capturestate.ManyDeletions {
			return refusal
		}
		return nil
	case holds && gone >= capturestate.ManyDeletions:
		return refusal
	}
	otherFile := s.copy.fileID != "" && fileID != s.copy.fileID
	olderSchema := s.schema.version < s.record.Schema.Int64
	replaced := s.record.FirstScan == done && (otherFile || olderSchema)
	if !replaced && s.record.FirstScan == done && s.record.Deletions == 0 && gone >= rows {
		if refusal.overwritten, err = s.mayBeOverwritten(ctx); err != nil {
			return err
		}
	}
	if replaced = replaced || refusal.overwritten; !holds && !replaced {
		return nil
	}
	lost, all, err := s.lostOfFile(ctx, gone, rows)
	if err != nil {
		return err
	}
	refusal.emptied = 2*lost > all && (replaced || lost >= capturestate.ManyDeletions)
	stillHeld := holds && s.record.Deletions > 0
	if refusal.emptied || stillHeld {
		return refusal
	}
	return nil
}

// fewRows is the number below which an application often deletes all its rows.
const fewRows = 10

// mayBeOverwritten reports whether an empty file may have been copied over the application's, which
// keeps its id. Every captured table that had rows must be empty. That is common for one table while
// outlog runs, so it then takes several tables, or a file that has shrunk without any vacuum.
func (s *scan) mayBeOverwritten(ctx context.Context) (may bool, err error) {
	sameSchema := s.schema.version == s.record.Schema.Int64
	if s.scanned && s.logged && !s.changes.Gap && sameSchema {
		return false, nil
	}
	err = s.read(ctx, s.shape, func(ctx context.Context, at appfile.Snapshot) error {
		may = false
		var emptied, autoVacuum int
		var had int64
		for _, t := range s.peers {
			if t != s.table && t.copy.before == 0 {
				continue
			} else if has, err := t.rowsUpTo(ctx, at, 1); has > 0 || err != nil {
				return err
			}
			emptied++
			had += t.copy.before
		}
		err := at.QueryRowContext(ctx, `PRAGMA auto_vacuum`).Scan(&autoVacuum)
		shrunk := s.size < s.copy.size && sameSchema && autoVacuum == 0
		may = had >= fewRows && (!s.scanned || emptied > 1 || shrunk)
		return err
	})
	return may, err
}

// rowsUpTo counts the rows in the file up to a limit. A missing table has none.
func (t *table) rowsUpTo(ctx context.Context, at appfile.Snapshot, limit int64) (int64, error) {
	d, err := definitionOf(ctx, at, t.Table)
	if err != nil {
		return 0, err
	}
	if d.root == 0 {
		return 0, nil
	}
	return countUpTo(ctx, at, t.Table, limit)
}

// sampleRows is how many rows of each table count when a file is judged as a whole.
const sampleRows = 1000

// lostOfFile estimates how many rows the file's guarded tables have lost, and how many they had. It
// counts in the file, because waiting for the scan of a large table would delay a small one.
func (s *scan) lostOfFile(ctx context.Context, gone, rows int64) (lost, all int64, err error) {
	err = s.read(ctx, s.shape, func(ctx context.Context, at appfile.Snapshot) error {
		all = min(max(rows, gone), sampleRows)
		lost = all * gone / max(rows, gone)
		for _, other := range s.peers {
			had := min(other.copy.before, sampleRows)
			if other == s.table || had == 0 || other.Deletions == Send || other.Deletions == Ignore {
				continue
			}
			has, err := other.rowsUpTo(ctx, at, had)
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
