package intake

import (
	"context"
	"errors"

	"outlog/store"
)

// recordKeeper owns the in-memory record of an intake's source. The jobs read copies of the record,
// and change it only through these methods. A change takes effect in memory only after its commit.
type recordKeeper struct {
	db     *store.Engine
	record sourceRecord // zero until the source is registered
}

// current returns a copy of the record.
func (k *recordKeeper) current() *sourceRecord {
	record := k.record
	return &record
}

func (k *recordKeeper) cursor() int64 { return k.record.cursor }

func (k *recordKeeper) path() string { return k.record.path }

// onRegistered takes over the record that the resolver has stored.
func (k *recordKeeper) onRegistered(record sourceRecord) { k.record = record }

// onCursorCommitted takes over the cursor that an import has stored together with its events.
func (k *recordKeeper) onCursorCommitted(cursor int64) { k.record.cursor = cursor }

// markOperatorAsked stores that a file which appeared late has too many rows to import without
// asking, so that the next start applies the operator's --from to it. It does nothing unless the
// intake has been waiting for that file.
func (k *recordKeeper) markOperatorAsked(ctx context.Context) error {
	if k.record.awaitedAt <= 0 { // The intake has not waited (0), or has asked already (operatorAsked).
		return nil
	}
	return k.update(ctx, func(tx *store.Tx, record *sourceRecord) error {
		record.awaitedAt = operatorAsked
		return record.save(ctx, tx)
	})
}

// setLayout stores that the source is now read from another table, or through other columns.
func (k *recordKeeper) setLayout(ctx context.Context, layout Layout) error {
	return k.update(ctx, func(tx *store.Tx, record *sourceRecord) error {
		return record.changeLayout(ctx, tx, layout)
	})
}

// setTenancy stores a tenant's state, and the id of the file to which it applies.
func (k *recordKeeper) setTenancy(ctx context.Context, state tenancy, fileID string) error {
	return k.update(ctx, func(tx *store.Tx, record *sourceRecord) error {
		record.tenancy, record.fileID = state, fileID
		return errors.Join(record.save(ctx, tx), record.saveTenancy(ctx, tx))
	})
}

// rewind moves the cursor to the source's beginning. It also clears the record's other row numbers,
// because they may now belong to new rows.
func (k *recordKeeper) rewind(ctx context.Context) error {
	return k.update(ctx, func(tx *store.Tx, record *sourceRecord) error {
		record.cursor = 0
		record.skipThrough = 0
		record.legacyThrough = 0
		if record.tenant != "" { // The file may be another one now, so forget whether it was a copy.
			record.tenancy = tenancy{tenant: record.tenant, rereadAt: tx.Now().UnixMilli()}
		}
		return errors.Join(record.save(ctx, tx), record.saveTenancy(ctx, tx))
	})
}

// markLedgerComplete stores that the ledger now has all rows up to the cursor, including those that
// --from now has skipped or an early release has imported. It also deletes the entries beyond
// tableEnd, whose rows no longer exist.
func (k *recordKeeper) markLedgerComplete(ctx context.Context, tableEnd int64) error {
	const deleteStale = `DELETE FROM intake_rows WHERE source = ? AND number > ?`
	return k.update(ctx, func(tx *store.Tx, record *sourceRecord) error {
		if _, err := tx.ExecContext(ctx, deleteStale, record.id, tableEnd); err != nil {
			return err
		}
		record.skipThrough, record.legacyThrough = 0, 0
		return record.save(ctx, tx)
	})
}

// clearLegacyBacklog stores that all events of format 1 are finished.
func (k *recordKeeper) clearLegacyBacklog(ctx context.Context) error {
	return k.update(ctx, func(tx *store.Tx, record *sourceRecord) error {
		record.legacyHead = 0
		return record.save(ctx, tx)
	})
}

// update calls change with a copy of the record, and keeps the copy if the transaction commits.
func (k *recordKeeper) update(ctx context.Context, change func(*store.Tx, *sourceRecord) error) error {
	var updated sourceRecord
	err := k.db.UpdateLazy(ctx, func(tx *store.Tx) error {
		updated = k.record
		return change(tx, &updated)
	})
	if err != nil {
		return err
	}

	k.record = updated
	return nil
}
