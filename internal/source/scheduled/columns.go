package scheduled

import (
	"context"

	"outlog/internal/engine/parked"
	"outlog/store"
)

// addColumns is no migration, and its columns are nullable, so that version 0.11 can use the table. That version
// empties them whenever it saves a row.
const addColumns = `
	ALTER TABLE outlog_schedules ADD COLUMN requested_at INTEGER;
	ALTER TABLE outlog_schedules ADD COLUMN recovered TEXT;
	ALTER TABLE outlog_schedules ADD COLUMN owners TEXT`

func hasAllColumns(ctx context.Context, q store.Querier) (bool, error) {
	return parked.HasColumn(ctx, q, "outlog_schedules", "requested_at")
}

// addMissingColumns completes a table that version 0.11 has created.
func addMissingColumns(ctx context.Context, tx *store.Tx) (wereMissing bool, err error) {
	isComplete, err := hasAllColumns(ctx, tx)
	if err != nil {
		return false, err
	}
	if isComplete {
		return false, nil
	}

	_, err = tx.ExecContext(ctx, addColumns)
	return true, err
}
