package capture

import (
	"context"
	"errors"
	"fmt"

	"outlog/internal/base/platform"
	"outlog/internal/engine/health"
	"outlog/internal/source/appfile"
	"outlog/internal/source/captured"
)

// heldError says that a table's deletions wait for an operator.
type heldError struct {
	gone, rows int64
	emptied    bool // they wait only because the file as a whole has lost most rows
}

func (e heldError) Error() string {
	text := fmt.Sprintf("%s of its %s rows are gone", health.Grouped(e.gone), health.Grouped(max(e.gone, e.rows)))
	if e.emptied {
		text += " along with most rows of the file"
	}
	return text + ", and their deletion has not been accepted"
}

// errRecount ends a scan whose count of missing rows may be too low.
var errRecount = errors.New("the table must be scanned again before its rows are deleted")

// guard returns a heldError if the missing rows must not be deleted yet. The application may be
// refilling the table, or may have started on an empty file by mistake.
func (s *scan) guard(ctx context.Context) error {
	if s.record.FirstScan != done {
		s.copy.before = s.copy.rows
	}
	gone, rows := s.copy.missing, s.copy.before
	if gone == 0 || s.Deletions == Send {
		return nil
	}
	fileID := platform.FileID(s.file.Name())
	replaced := s.record.FirstScan == done && (s.copy.fileID != "" && fileID != s.copy.fileID || s.schema.version < s.record.Schema.Int64)
	held, holds := heldError{gone: gone, rows: rows}, s.Deletions != Ignore
	switch {
	case 2*gone <= rows:
	case s.record.Accepted > 0: // a consent also covers a few more rows, or it would always be out of date on a busy table
		if gone-s.record.Accepted >= captured.ManyDeletions {
			return held
		}
	case holds && gone >= captured.ManyDeletions:
		return held
	case holds || replaced:
		lost, all, err := s.lostOfFile(ctx, gone, rows)
		if err != nil {
			return err
		}
		if held.emptied = 2*lost > all && (replaced || lost >= captured.ManyDeletions); held.emptied || holds && s.record.Deletions > 0 {
			return held
		}
	}
	// A table that was emptied during the scan has lost further rows in the parts that were read first.
	if !s.recounting && (gone >= captured.ManyDeletions || fileID != s.fileID) && (s.due || s.file.Changed()) {
		return errRecount
	}
	return nil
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
			var has int64
			d, err := definitionOf(ctx, at, other.Table)
			if err == nil && d.root != 0 {
				err = at.QueryRowContext(ctx, `SELECT count(*) FROM (SELECT 1 FROM `+quote(other.Table)+` NOT INDEXED LIMIT ?)`, had).Scan(&has)
			}
			if err != nil {
				return err
			}
			lost, all = lost+had-has, all+had
		}
		return nil
	})
	return lost, all, err
}
