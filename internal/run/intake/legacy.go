package intake

import (
	"context"
	"crypto/sha256"
	"database/sql"
	"encoding/hex"
	"encoding/json"
	"time"

	"github.com/oklog/ulid/v2"

	"outlog/internal/admin/intakestate"
	"outlog/internal/engine/delivery"
	"outlog/internal/engine/timers"
	"outlog/outbox"
	"outlog/store"
)

// Format 1 of the intake kept only the id of each imported row, in intake_known, and made
// every id from the key and the time. This file recognises those rows, so that they keep
// their ids and are not delivered again.

// legacyKeys returns the dedup keys under which an early release (format 1) may have recorded a
// row. That is the row's event_id, or else a hash of the whole row. There are two such hashes,
// because the time was included only if a column was configured for it.
func legacyKeys(row *Row) (keys []string) {
	if row.Key != "" {
		return []string{row.Key}
	}

	e := &row.Event
	for _, createdAt := range []time.Time{row.IDTime, {}} {
		// The copy of the payload makes nil encode as "", and not as null.
		fields := []any{row.Number, createdAt, e.AggregateType, e.AggregateID, e.Type, append([]byte{}, e.Payload...)}
		encoded, _ := json.Marshal(fields) // These types always encode.
		sum := sha256.Sum256(encoded)
		keys = append(keys, "row-"+hex.EncodeToString(sum[:16]))
	}
	return keys
}

// findLegacyEvent reports whether an early release (format 1) has already read a row, so that an
// upgrade does not deliver the row again. That release stored only the event ids, which it derived
// from each row's time and key.
//
// eventID is "" if the row's event is neither in the log nor held. The row then counts as skipped
// and is never deleted, because a pruned event cannot be told from a skipped row.
func (t *importTx) findLegacyEvent(
	ctx context.Context, row *Row, identity rowIdentity,
) (eventID string, found bool, err error) {
	const selectHeld = `
		SELECT event_id
		FROM intake_held
		WHERE aggregate_id = ? AND aggregate_type = ? AND state <> 'discarded' AND source = ? AND number = ?`

	// This ignores the first six bytes of an id, which are its time. The time differs if a column
	// for it was configured or dropped since. An exact match comes first.
	const selectIDs = `
		SELECT event_id
		FROM intake_known
		WHERE substr(event_id, 7) = ?
		ORDER BY event_id = ? DESC
		LIMIT ?`

	// A row that the early release has held is found by its number.
	isWithinLegacyCursor := t.record.isWithinLegacyCursor(row.Number)
	if isWithinLegacyCursor && t.hadHeldRows {
		result := t.tx.QueryRowContext(ctx, selectHeld,
			validText(row.Event.AggregateID), validText(row.Event.AggregateType), t.source.Name(), row.Number)
		found, err := store.Found(result, &eventID)
		if err != nil {
			return eventID, found, err
		}
		if found {
			return eventID, found, nil
		}
	}

	// For any other row, derive the id that it would have got, and look for that.
	for _, key := range legacyKeys(row) {
		expectedID := intakestate.EventIDFromKey(key, row.IDTime)
		scan := func(rows *sql.Rows, storedID *ulid.ULID) error { return rows.Scan(storedID) }
		ids, err := store.All(ctx, t.tx, scan, selectIDs, expectedID.Entropy(), expectedID[:], maxKeyUses)
		if err != nil {
			return "", false, err
		}

		for _, storedID := range ids {
			if haveConflictingTimes(storedID, expectedID) && !isWithinLegacyCursor {
				continue // This is a new row that reuses an old key.
			}
			if eventID, found, err = t.matchLegacyID(ctx, row, identity, storedID, expectedID); err != nil {
				return eventID, found, err
			}
			if found {
				return eventID, found, nil
			}
		}
	}
	return "", false, nil
}

// isWithinLegacyCursor reports whether format 1 has read a row with this number.
func (r *sourceRecord) isWithinLegacyCursor(number int64) bool {
	return number > 0 && number <= r.legacyThrough
}

// haveConflictingTimes reports whether two ids of the same key both have a time, and those differ.
func haveConflictingTimes(a, b ulid.ULID) bool { return a != b && a.Time() != 0 && b.Time() != 0 }

// matchLegacyID reports whether storedID belongs to this row, and not to another row with the same
// key. An early release (format 1) assigned storedID. expectedID is the id that format 1 would
// derive from the row as it is now. After a match, eventID is storedID, or "" if the event is
// neither in the log nor held.
func (t *importTx) matchLegacyID(
	ctx context.Context, row *Row, identity rowIdentity, storedID, expectedID ulid.ULID,
) (eventID string, found bool, err error) {
	const selectEvent = `
		SELECT aggregate_type, aggregate_id, type, payload FROM outbox WHERE event_id = ?1
		UNION ALL SELECT aggregate_type, aggregate_id, type, payload FROM ` + timers.EventsSQL + ` WHERE event_id = ?1`
	var event outbox.Event
	isInLog, err := store.Found(t.tx.QueryRowContext(ctx, selectEvent, storedID.String()),
		&event.AggregateType, &event.AggregateID, &event.Type, &event.Payload)
	if err != nil {
		return "", false, err
	}
	if isInLog && hashContent(&event) == identity.content {
		return storedID.String(), true, nil
	}

	// The caller has not found this row in intake_imported, so an entry there is another row's.
	const selectUses = `
		SELECT
			EXISTS (SELECT 1 FROM intake_imported WHERE key = ?1 AND scope = ?2 AND (event_id = ?3 OR event_id IS NULL)),
			EXISTS (SELECT 1 FROM intake_held WHERE event_id = ?4)`
	var belongsToOtherRow, isHeld bool
	uses := t.tx.QueryRowContext(ctx, selectUses, identity.key, identity.scope, storedID[:], storedID.String())
	err = uses.Scan(&belongsToOtherRow, &isHeld)
	if err != nil {
		return "", false, err
	}

	isWithinLegacyCursor := t.record.isWithinLegacyCursor(row.Number)
	switch {
	case belongsToOtherRow:
		return "", false, nil
	case isInLog:
		// The event's content differs from the row's. The row may still be the same if the setting
		// `columns` has changed.
		mayUseColumnsSetting := t.isTableShared // That setting always marks the table as shared.
		isSameRow := isWithinLegacyCursor && mayUseColumnsSetting && !haveConflictingTimes(storedID, expectedID)
		return storedID.String(), isSameRow, nil
	case isHeld:
		return storedID.String(), true, nil
	}

	// There is no event to compare with, so the row's number, key or time must identify it.
	hasUniqueKey := identity.isGloballyUnique || row.Key == "" // Without a key, the id is a hash of the whole row.
	hasSameTime := storedID == expectedID && storedID.Time() != 0
	return "", isWithinLegacyCursor || hasUniqueKey || hasSameTime, nil
}

// isLegacyID reports whether an event id was assigned by an early release (format 1), which
// recorded its ids in intake_known.
func (t *importTx) isLegacyID(ctx context.Context, eventID string) (isLegacy bool, err error) {
	id, err := ulid.ParseStrict(eventID)
	if err != nil {
		return false, err
	}
	if !t.hasLegacyRows {
		return false, nil
	}

	const query = `SELECT EXISTS (SELECT 1 FROM intake_known WHERE event_id = ?)`
	err = t.tx.QueryRowContext(ctx, query, id[:]).Scan(&isLegacy)
	return isLegacy, err
}

// hasLegacyBacklog reports whether any event that format 1 imported is unfinished. Format 1 may
// already have deleted the rows of such events.
func (r *sourceRecord) hasLegacyBacklog(ctx context.Context, q store.Querier) (hasBacklog bool, err error) {
	return delivery.AnyUnfinished(ctx, q, r.legacyHead)
}
