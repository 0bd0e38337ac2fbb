package intake

import (
	"cmp"
	"context"
	"database/sql"
	"database/sql/driver"
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"time"

	"outlog/internal/base/damage"
	"outlog/outbox"
	"outlog/store"
)

// Repair restores the corrupt event at a position from its row in the application's table. It
// returns damage.ErrCorruptEvent if that row is gone, or no longer matches the event's checksum.
// The intakes must have begun. Repair is slow, because it scans the whole ledger.
func Repair(ctx context.Context, db *store.Engine, intakes []*Intake, position int64) error {
	const selectEvent = `SELECT ` + damage.EventColumns + `, checksum FROM outbox WHERE position = ?`
	reader := db.Reader()
	stored, err := damage.ScanEvent(reader.QueryRowContext(ctx, selectEvent, position))
	if errors.Is(err, sql.ErrNoRows) {
		return damage.ErrCorruptEvent
	}
	if err != nil {
		return err
	}
	if damage.IsIntact(stored) { // Another reader has restored it.
		return nil
	}

	const selectRow = `
		SELECT s.name, r.number
		FROM intake_rows r JOIN intake_sources s ON s.id = r.source
		WHERE r.position = ?`
	var path string
	var number int64
	_, err = store.Found(reader.QueryRowContext(ctx, selectRow, position), &path, &number)
	if err != nil {
		return err
	}

	// If the ledger has no such row, path is "", and matches no intake.
	for _, in := range intakes {
		if in.source.Name() == path {
			return in.repair(ctx, stored, number)
		}
	}
	return damage.ErrCorruptEvent
}

// repair rebuilds a corrupt event from row rowNumber of the application's table. storedColumns has
// the event as it was read from the log. It returns damage.ErrCorruptEvent if the row is
// unreadable, is gone or does not match the event's checksum.
//
// repair may run alongside Run, so it uses none of the intake's changing state.
func (in *Intake) repair(ctx context.Context, storedColumns []driver.Value, rowNumber int64) error {
	var found []*Row
	err := RetryWhileBusy(ctx, func() (err error) {
		found, err = in.source.Find(ctx, []int64{rowNumber})
		return err
	})
	if errors.Is(err, ErrBusy) || ctx.Err() != nil {
		return cmp.Or(err, ctx.Err())
	}
	if err != nil {
		return damage.ErrCorruptEvent
	}
	if found[0] == nil {
		return damage.ErrCorruptEvent
	}

	event := found[0].toEvent(in.opts.tenant)
	restored := rebuildValues(storedColumns, event)
	if !damage.IsIntact(restored) {
		return damage.ErrCorruptEvent
	}

	if err := in.db.Update(ctx, func(tx *store.Tx) error { return overwriteEvent(ctx, tx, restored) }); err != nil {
		return err
	}
	in.opts.Logger.Warn("an event had changed on the disk, and was restored from its row",
		"position", storedColumns[positionIndex], "row", rowNumber,
		"advice", "the disk may be failing; `outlog verify` checks the whole log")
	return nil
}

// Indexes into the values that damage.ScanEvent returns.
const (
	positionIndex      = 0
	aggregateTypeIndex = 2
	aggregateIDIndex   = 3
	typeIndex          = 6
	schemaVersionIndex = 7
	contentTypeIndex   = 8
	payloadIndex       = 9
	headersIndex       = 10
)

// rebuildValues returns the columns of a stored event, with those that came from the application's
// row replaced by the values in event. It applies the same defaults and headers as the log, so that
// the result can match the original checksum.
func rebuildValues(stored []driver.Value, event outbox.Received) []driver.Value {
	headers := map[string]string{}
	if !event.CreatedAt.IsZero() {
		headers[outbox.OccurredAt] = event.CreatedAt.UTC().Format(time.RFC3339Nano)
	}
	maps.Copy(headers, event.Headers)
	maps.Copy(headers, event.Origin)
	headersJSON, _ := json.Marshal(headers) // Strings always encode.

	values := slices.Clone(stored)
	values[aggregateTypeIndex] = event.AggregateType
	values[aggregateIDIndex] = event.AggregateID
	values[typeIndex] = event.Type
	values[schemaVersionIndex] = int64(cmp.Or(event.SchemaVersion, 1))
	values[contentTypeIndex] = cmp.Or(event.ContentType, "application/json")
	values[payloadIndex] = event.Payload
	values[headersIndex] = string(headersJSON)
	return values
}

// overwriteEvent changes a stored event's content, which no other code does. It drops the trigger
// that forbids updates, and creates it again in the same transaction.
func overwriteEvent(ctx context.Context, tx *store.Tx, values []driver.Value) error {
	const selectTrigger = `SELECT sql FROM sqlite_schema WHERE name = 'outbox_no_update'`
	var createTrigger string
	if err := tx.QueryRowContext(ctx, selectTrigger).Scan(&createTrigger); err != nil {
		return err
	}
	if _, err := tx.ExecContext(ctx, `DROP TRIGGER outbox_no_update`); err != nil {
		return err
	}

	const update = `
		UPDATE outbox
		SET aggregate_type = ?, aggregate_id = ?, type = ?, schema_version = ?,
			content_type = ?, payload = coalesce(?, x''), headers = ?
		WHERE position = ?`
	_, err := tx.ExecContext(ctx, update,
		values[aggregateTypeIndex], values[aggregateIDIndex], values[typeIndex], values[schemaVersionIndex],
		values[contentTypeIndex], values[payloadIndex], values[headersIndex], values[positionIndex])
	if err != nil {
		return err
	}

	_, err = tx.ExecContext(ctx, createTrigger)
	return err
}
