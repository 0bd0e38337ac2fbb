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
		b, _ := json.Marshal([]any{r.Number, at, e.AggregateType, e.AggregateID, e.Type, append([]byte{}, e.Payload...)}) // strings, bytes and times
		sum := sha256.Sum256(b)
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
	passed := r.Number > 0 && r.Number <= m.record.legacyThrough // format 1 has read this row, or one with its number
	if passed && m.held.rows > 0 {
		found, err := store.Found(tx.QueryRowContext(ctx, `SELECT event_id FROM intake_held
			WHERE aggregate_id = ? AND aggregate_type = ? AND state <> 'discarded' AND source = ? AND number = ?`,
			validText(r.Event.AggregateID), validText(r.Event.AggregateType), m.source.Name(), r.Number), &eventID)
		if err != nil {
			return eventID, found, err
		}
		if found {
			return eventID, found, nil
		}
	}

	for _, key := range legacyKeys(r) {
		own := idOfKey(key, r.IDTime)
		// The time differs if a column for it was named or dropped since.
		ids, err := store.All(ctx, tx, func(rows *sql.Rows, id *ulid.ULID) error { return rows.Scan(id) },
			`SELECT event_id FROM intake_known WHERE substr(event_id, 7) = ? ORDER BY event_id = ? DESC LIMIT ?`, own.Entropy(), own[:], usesCompared)
		if err != nil {
			return "", false, err
		}

		for _, id := range ids {
			if id != own && id.Time() != 0 && own.Time() != 0 && !passed {
				continue
			}
			if eventID, found, err = m.legacyMatch(ctx, tx, r, who, id, own, passed); err != nil {
				return eventID, found, err
			}
			if found {
				return eventID, found, nil
			}
		}
	}
	return "", false, nil
}

// matchLegacyID reports whether format 1 gave storedID to this row, and not to another row with the
// same key. expectedID is the id that format 1 would give the row today. The results are those of
// findLegacyEvent.
func (m *importer) legacyMatch(ctx context.Context, tx *store.Tx, r *Row, who identity, id, own ulid.ULID, passed bool) (eventID string, found bool, err error) {
	var e outbox.Event
	logged, err := store.Found(tx.QueryRowContext(ctx, `SELECT aggregate_type, aggregate_id, type, payload FROM outbox WHERE event_id = ?`, id.String()),
		&e.AggregateType, &e.AggregateID, &e.Type, &e.Payload)
	if err != nil {
		return "", false, err
	}
	if logged && contentOf(&e) == who.content {
		return id.String(), true, nil
	}

	var claimed, held bool // by an earlier row with this key; as an invalid or waiting row
	err = tx.QueryRowContext(ctx, `SELECT EXISTS (SELECT 1 FROM intake_imported WHERE key = ?1 AND scope = ?2 AND (event_id = ?3 OR event_id IS NULL)),
		EXISTS (SELECT 1 FROM intake_held WHERE event_id = ?4)`, who.key, who.scope, id[:], id.String()).Scan(&claimed, &held)
	if err != nil {
		return "", false, err
	}

	switch {
	case claimed:
		return "", false, nil
	case logged: // with other content: it is the same row only if it is now read through other columns
		return id.String(), passed && m.seen.shared != "" && (id == own || id.Time() == 0 || own.Time() == 0), nil
	case held:
		return id.String(), true, nil
	}
	timedByKey := id == own && id.Time() != 0
	return "", passed || who.global || r.Key == "" || timedByKey, nil
}

// isLegacyID reports whether format 1 has assigned an event id.
func (t *importing) isLegacy(ctx context.Context, eventID string) (is bool, err error) {
	id, err := ulid.ParseStrict(eventID)
	if err != nil {
		return is, err
	}
	if t.legacy {
		err = t.tx.QueryRowContext(ctx, `SELECT EXISTS (SELECT 1 FROM intake_known WHERE event_id = ?)`, id[:]).Scan(&is)
	}
	return is, err
}

// hasLegacyBacklog reports whether any event that format 1 imported is unfinished. Format 1 may
// already have deleted the rows of such events.
func (s *record) legacyBacklog(ctx context.Context, q store.Querier) (waits bool, err error) {
	return delivery.AnyUnfinished(ctx, q, s.legacyHead)
}
