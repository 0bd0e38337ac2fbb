package capture

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"outlog/internal/admin/capturestate"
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

// RecordFor returns the stored record for spec, or the zero value if there is none. allSpecs is the
// whole configuration.
//
// A renamed table has no record under its new name. It takes over the record of a table that has
// left the settings and had the same event name, because receivers already have those rows.
func RecordFor(records []capturestate.Record, allSpecs []Spec, spec Spec) capturestate.Record {
	if record := capturestate.RecordOf(records, spec.Table); record.ID != 0 {
		return record
	}

	var predecessor capturestate.Record
	for _, record := range records {
		wasScanned := record.Since != nil
		if record.As != spec.Name() || !wasScanned {
			continue
		}
		isConfigured := slices.ContainsFunc(allSpecs, func(other Spec) bool {
			return capturestate.SameName(other.Table, record.Name)
		})
		if !isConfigured {
			predecessor = record
		}
	}
	return predecessor
}

// Register stores which tables are configured at this start. Other tables keep their copies.
func Register(ctx context.Context, db *store.Engine, specs []Spec) error {
	records, err := capturestate.ReadRecords(ctx, db.Reader())
	if err != nil {
		return err
	}
	if len(records) == 0 && len(specs) == 0 {
		return nil
	}

	err = db.Update(ctx, func(tx *store.Tx) error {
		_, err := tx.ExecContext(ctx, `UPDATE capture_tables SET listed = 0, state = 'starting', reason = ''`)
		if err != nil {
			return err
		}

		for _, spec := range specs {
			// If the table takes over another table's record, the upsert renames that record.
			storedName := cmp.Or(RecordFor(records, specs, spec).Name, spec.Table)
			_, err = tx.ExecContext(ctx, `
				INSERT INTO capture_tables (name, event_name) VALUES (?, ?)
				ON CONFLICT DO UPDATE SET name = ?, event_name = excluded.event_name, listed = 1`,
				storedName, spec.Name(), spec.Table)
			if err != nil {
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
