package capture

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"outlog/internal/captured"
	"outlog/store"
)

// done is the value of Record.FirstScan after the first scan.
const done = "done"

// kindOfNew returns the event that a row without a copy makes, or Skip.
func kindOfNew(r captured.Record) string {
	if r.FirstScan == done {
		return created
	}
	return r.FirstScan
}

// predecessor returns the record of a table that a new one replaces, or an empty one. It is no
// longer listed, and its events had the same name, so receivers have the rows of its copy.
func predecessor(known []captured.Record, specs []Spec, s Spec) (found captured.Record) {
	if captured.RecordOf(known, s.Table).ID != 0 {
		return captured.Record{}
	}
	for _, r := range known {
		if r.As == s.Name() && r.Since != nil && !slices.ContainsFunc(specs, func(other Spec) bool { return captured.SameName(other.Table, r.Name) }) {
			found = r
		}
	}
	return found
}

// Register stores which tables the configuration of this start has. The copies of the others stay.
func Register(ctx context.Context, db *store.DB, specs []Spec) error {
	known, err := captured.ReadRecords(ctx, db.Reader())
	if err != nil || len(known)+len(specs) == 0 {
		return err
	}
	err = db.Update(ctx, func(tx *store.Tx) error {
		_, err := tx.ExecContext(ctx, `UPDATE capture_tables SET listed = 0, state = 'starting', reason = ''`)
		for i := 0; i < len(specs) && err == nil; i++ {
			name := cmp.Or(predecessor(known, specs, specs[i]).Name, specs[i].Table)
			_, err = tx.ExecContext(ctx, `INSERT INTO capture_tables (name, event_name) VALUES (?3, ?2)
				ON CONFLICT DO UPDATE SET name = ?1, event_name = ?2, listed = 1`, specs[i].Table, specs[i].Name(), name)
		}
		return err
	})
	if err != nil {
		return fmt.Errorf("store the list of captured tables: %w", err)
	}
	return nil
}
