package intake

import (
	"context"
	"crypto/sha256"
	"database/sql"
	"encoding/hex"
	"encoding/json"
	"time"

	"github.com/oklog/ulid/v2"

	"outlog/internal/maintenance/delivery"
	"outlog/outbox"
	"outlog/store"
)

// Format 1 of the intake kept only the id of each imported row, in intake_known, and made
// every id from the key and the time. This file recognises those rows, so that they keep
// their ids and are not delivered again.

// legacyKeys returns the keys that format 1 may have given a row. If the row had no key, format 1
// hashed the whole row. That included the time only if a column was configured for it.
func legacyKeys(r *Row) (keys []string) {
	if r.Key != "" {
		return []string{r.Key}
	}

	e := &r.Event
	for _, at := range []time.Time{r.IDTime, {}} {
		fields := []any{r.Number, at, e.AggregateType, e.AggregateID, e.Type, append([]byte{}, e.Payload...)}
		encoded, _ := json.Marshal(fields) // These types always encode.
		sum := sha256.Sum256(encoded)
		keys = append(keys, "row-"+hex.EncodeToString(sum[:16]))
	}
	return keys
}

// findLegacyEvent reports whether format 1 has read a row, and returns the row's event. eventID is ""
// if that event is neither in the log nor held. The row then counts as skipped and is never deleted,
// because a pruned event cannot be told from a skipped row.
func (m *importer) legacyEvent(
	ctx context.Context, tx *store.Tx, r *Row, who identity,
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

	passed := m.record.isWithinLegacyCursor(r.Number)
	if passed && m.held.rows > 0 {
		result := tx.QueryRowContext(ctx, selectHeld,
			validText(r.Event.AggregateID), validText(r.Event.AggregateType), m.source.Name(), r.Number)
		found, err := store.Found(result, &eventID)
		if err != nil {
			return eventID, found, err
		}
		if found {
			return eventID, found, nil
		}
	}

	for _, key := range legacyKeys(r) {
		own := idOfKey(key, r.IDTime)
		scan := func(rows *sql.Rows, id *ulid.ULID) error { return rows.Scan(id) }
		ids, err := store.All(ctx, tx, scan, selectIDs, own.Entropy(), own[:], usesCompared)
		if err != nil {
			return "", false, err
		}

		for _, id := range ids {
			if haveConflictingTimes(id, own) && !passed {
				continue
			}
			if eventID, found, err = m.legacyMatch(ctx, tx, r, who, id, own); err != nil {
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
func (s *record) isWithinLegacyCursor(number int64) bool {
	return number > 0 && number <= s.legacyThrough
}

// haveConflictingTimes reports whether two ids of the same key both have a time, and those differ.
func haveConflictingTimes(a, b ulid.ULID) bool { return a != b && a.Time() != 0 && b.Time() != 0 }

// matchLegacyID reports whether format 1 gave storedID to this row, and not to another row with the
// same key. expectedID is the id that format 1 would give the row today. The results are those of
// findLegacyEvent.
func (m *importer) legacyMatch(
	ctx context.Context, tx *store.Tx, r *Row, who identity, id, own ulid.ULID,
) (eventID string, found bool, err error) {
	const selectEvent = `SELECT aggregate_type, aggregate_id, type, payload FROM outbox WHERE event_id = ?`
	var e outbox.Event
	logged, err := store.Found(tx.QueryRowContext(ctx, selectEvent, id.String()),
		&e.AggregateType, &e.AggregateID, &e.Type, &e.Payload)
	if err != nil {
		return "", false, err
	}
	if logged && contentOf(&e) == who.content {
		return id.String(), true, nil
	}

	const selectUses = `
		SELECT
			EXISTS (SELECT 1 FROM intake_imported WHERE key = ?1 AND scope = ?2 AND (event_id = ?3 OR event_id IS NULL)),
			EXISTS (SELECT 1 FROM intake_held WHERE event_id = ?4)`
	var claimed, held bool
	uses := tx.QueryRowContext(ctx, selectUses, who.key, who.scope, id[:], id.String())
	err = uses.Scan(&claimed, &held)
	if err != nil {
		return "", false, err
	}

	passed := m.record.isWithinLegacyCursor(r.Number)
	switch {
	case claimed:
		return "", false, nil
	case logged:
		// The event has other content. It can be this row's only if other columns are read now.
		mayUseOtherColumns := m.seen.shared != ""
		return id.String(), passed && mayUseOtherColumns && !haveConflictingTimes(id, own), nil
	case held:
		return id.String(), true, nil
	}

	// There is no event to compare with, so the row's number, key or time must identify it.
	hasUniqueKey := who.global || r.Key == "" // Without a key, the id is a hash of the whole row.
	hasSameTime := id == own && id.Time() != 0
	return "", passed || hasUniqueKey || hasSameTime, nil
}

// isLegacyID reports whether format 1 has assigned an event id.
func (t *importing) isLegacy(ctx context.Context, eventID string) (is bool, err error) {
	id, err := ulid.ParseStrict(eventID)
	if err != nil {
		return false, err
	}
	if !t.legacy {
		return false, nil
	}

	const query = `SELECT EXISTS (SELECT 1 FROM intake_known WHERE event_id = ?)`
	err = t.tx.QueryRowContext(ctx, query, id[:]).Scan(&is)
	return is, err
}

// hasLegacyBacklog reports whether any event that format 1 imported is unfinished. Format 1 may
// already have deleted the rows of such events.
func (s *record) legacyBacklog(ctx context.Context, q store.Querier) (waits bool, err error) {
	return delivery.AnyUnfinished(ctx, q, s.legacyHead)
}
