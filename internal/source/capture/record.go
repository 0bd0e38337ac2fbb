package capture

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"outlog/internal/base/private"
	"outlog/internal/source/capturestate"
	"outlog/store"
)

// firstScanDone is the value of Record.FirstScan after the first scan.
const firstScanDone = "done"

// kindForNewRow returns the kind of event for a row that the copy lacks, or Skip for no event.
func kindForNewRow(r capturestate.Record) string {
	if r.FirstScan == firstScanDone {
		return kindCreated
	}
	return r.FirstScan
}

// RecordFor returns the record with which one of the specs continues, or an empty one. A new table
// replaces one that is no longer listed and whose events had the same name, because receivers have
// the rows of that copy.
func RecordFor(known []capturestate.Record, specs []Spec, s Spec) (found capturestate.Record) {
	if own := capturestate.RecordOf(known, s.Table); own.ID != 0 {
		return own
	}
	for _, r := range known {
		if r.As == s.Name() && r.Since != nil && !slices.ContainsFunc(specs, func(other Spec) bool { return capturestate.SameName(other.Table, r.Name) }) {
			found = r
		}
	}
	return found
}

// Register stores which tables are configured at this start. Other tables keep their copies.
func Register(ctx context.Context, db *store.DB, specs []Spec) error {
	known, err := capturestate.ReadRecords(ctx, private.Reader(db))
	if err != nil {
		return err
	}
	if len(known)+len(specs) == 0 {
		return nil
	}
	err = db.Update(ctx, func(tx *store.Tx) error {
		_, err := tx.ExecContext(ctx, `UPDATE capture_tables SET listed = 0, state = 'starting', reason = ''`)
		if err != nil {
			return err
		}
		for i := range specs {
			name := cmp.Or(RecordFor(known, specs, specs[i]).Name, specs[i].Table)
			if _, err = tx.ExecContext(ctx, `INSERT INTO capture_tables (name, event_name) VALUES (?3, ?2)
				ON CONFLICT DO UPDATE SET name = ?1, event_name = ?2, listed = 1`, specs[i].Table, specs[i].Name(), name); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("store the list of captured tables: %w", err)
	}
	return nil
}
