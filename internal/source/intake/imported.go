package intake

import (
	"cmp"
	"context"
	"database/sql"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/oklog/ulid/v2"

	"outlog/internal/base/private"
	"outlog/internal/engine/parked"
	"outlog/outbox"
	"outlog/store"
)

// The import history, table intake_imported, has the identity of every row that was read. It
// outlives rows and events. So a row that comes back with a backup is recognised, unless package
// retention has forgotten it.

// keyHistory describes the earlier rows that had the same key as a new row.
type verdict struct {
	repeat  bool   // An earlier row had the same content too.
	eventID string // The event of that earlier row, or "" if the row was skipped.
	reused  bool   // The earlier rows all had other content.
	idTaken bool   // An earlier row may have the event id that is made from the key.
}

// usesCompared bounds the work for a key that very many rows have.
const usesCompared = 64

// readKeyHistory looks up a row in the import history. keyID is the event id that is made from the
// row's key. Another tenant's row is never a duplicate, but it may have taken keyID.
func (s *record) findEarlierUses(
	ctx context.Context, tx *store.Tx, who identity, byKey ulid.ULID,
) (v verdict, err error) {
	const (
		selectUses      = `SELECT event_id, scope FROM intake_imported WHERE key = ? AND scope BETWEEN ? AND ? LIMIT ?`
		selectDuplicate = `SELECT event_id FROM intake_imported WHERE key = ? AND scope IN (?, ?) AND content = ?`
	)

	// A globally unique key is searched in all scopes. But only the source's own scope and scope 0,
	// which the listed files share, can make the row a duplicate or a reuse.
	lowest, highest := s.id, s.id
	if who.global {
		lowest, highest = 0, math.MaxInt64
	}
	uses, err := store.All(ctx, tx, func(rows *sql.Rows, id *string) error {
		var scope int64
		err := rows.Scan(idText{id}, &scope)
		v.reused = v.reused || scope == lowest || scope == s.id
		return err
	}, selectUses, who.key, lowest, highest, usesCompared)
	if err != nil {
		return v, err
	}
	if len(uses) == 0 {
		return v, nil
	}

	duplicate := tx.QueryRowContext(ctx, selectDuplicate, who.key, lowest, s.id, who.content)
	v.repeat, err = store.Found(duplicate, idText{&v.eventID})
	v.reused = v.reused && !v.repeat
	v.idTaken = len(uses) == usesCompared || slices.Contains(uses, byKey.String())
	return v, err
}

// identify sets row.isRecurrence, and returns the row's identity, which depends on that flag.
// eventID is the row's event, or "" if that is not known.
func (t *importing) identify(ctx context.Context, r *Row, content int64, eventID string) (identity, error) {
	r.again = false
	first := t.record.identify(r, content)

	isRecurrence, err := t.isRecurrence(ctx, r, first, eventID)
	if err != nil {
		return first, err
	}
	if !isRecurrence {
		return first, nil
	}

	r.again = true
	return t.record.identify(r, content), nil
}

// isRecurrence reports whether a row has the key and the content of an earlier row, but is a separate
// event because it was created at another time.
func (t *importing) isRecurrence(ctx context.Context, r *Row, who identity, eventID string) (bool, error) {
	const (
		selectEarlier = `SELECT event_id, created_at FROM intake_imported WHERE key = ? AND scope = ? AND content = ?`
		selectHeader  = `SELECT coalesce(headers ->> ?, '') FROM outbox WHERE event_id = ?`
	)

	// The time matters for an integer key. In a tenant's file that was replaced, it matters for other
	// keys too, because the file may belong to a new customer.
	isInReplacedFile := t.record.rereadAt != 0 && r.Key != ""
	timeMatters := who.time != 0 && (isInReplacedFile || r.timed())
	if !timeMatters {
		return false, nil
	}

	var earlierID string
	var earlierTime sql.Null[int64]
	result := t.tx.QueryRowContext(ctx, selectEarlier, who.key, who.scope, who.content)
	found, err := store.Found(result, idText{&earlierID}, &earlierTime)
	if err != nil {
		return false, err
	}
	if !found {
		return false, nil
	}

	// Older formats stored the time only in a header of the event.
	var earlierHeader string
	if !earlierTime.Valid {
		_, err := store.Found(t.tx.QueryRowContext(ctx, selectHeader, outbox.OccurredAt, earlierID), &earlierHeader)
		if err != nil {
			return false, err
		}
	}

	switch {
	case eventID != "" && earlierID != "": // The row was imported before, so keep that decision.
		return eventID != earlierID, nil
	case !r.timed():
		predatesReplacement := earlierTime.V != 0 && earlierTime.V < t.record.rereadAt
		return predatesReplacement && earlierTime.V != who.time, nil
	case earlierTime.V != 0:
		return earlierTime.V != who.time, nil
	case earlierHeader != "":
		header := cmp.Or(r.Event.Headers[outbox.OccurredAt], r.CreatedAt.UTC().Format(time.RFC3339Nano))
		return earlierHeader != header, nil
	default: // The earlier row's time is lost, but that row was imported before timesKnownSince.
		return t.record.timedSince != 0 && who.time > t.record.timedSince, nil
	}
}

var rememberRows = forRows(`
	INSERT OR REPLACE INTO intake_imported (key, scope, content, event_id, created_at, read_s)
	VALUES ROWS`, `(?, ?, ?, ?, ?, ?)`)

// addToHistory adds rows to the import history. A skipped row has no event id, and gets NULL.
func remember(ctx context.Context, tx *store.Tx, rows ...imported) error {
	args := make([]any, 0, 6*len(rows))
	for _, r := range rows {
		var stored any
		if id, err := ulid.ParseStrict(r.eventID); err == nil {
			stored = id[:]
		}
		args = append(args, r.who.key, r.who.scope, r.who.content, stored, r.who.time, tx.Now().Unix())
	}

	_, err := tx.ExecContext(ctx, rememberRows(len(rows)), args...)
	return err
}

// idText scans the 16 bytes of a ULID as its text, and NULL as "".
type idText struct{ to *string }

// Scan implements sql.Scanner.
func (t idText) Scan(value any) error {
	*t.to = ""
	if b, ok := value.([]byte); ok && len(b) == len(ulid.ULID{}) {
		*t.to = ulid.ULID(b).String()
	}
	return nil
}

// mostEventIDs bounds the result of EventIDs.
const mostEventIDs = 100

// EventIDs returns the ids of up to 100 events whose rows had key as their event_id. It returns none
// for a log without an intake.
func EventIDs(ctx context.Context, db *store.DB, key string) ([]string, error) {
	ok, err := parked.HasTable(ctx, private.Reader(db), "intake_imported")
	if err != nil {
		return nil, err
	}
	if !ok || key == "" {
		return nil, nil
	}

	// Format 1 stored only event ids. After the six bytes of their time, they depend only on the key.
	const query = `
		SELECT event_id FROM intake_imported WHERE key = ?1 AND event_id IS NOT NULL
		UNION
		SELECT event_id FROM intake_known WHERE substr(event_id, 7) = ?2
		LIMIT ?3`
	text, _ := canonical(key)
	legacySuffix := idOfKey(key, time.Time{}).Entropy()
	scan := func(rows *sql.Rows, id *string) error { return rows.Scan(idText{id}) }
	ids, err := store.All(ctx, private.Reader(db), scan, query, hash64(text), legacySuffix, mostEventIDs)
	if err != nil {
		return nil, fmt.Errorf("find the events of an application's id: %w", err)
	}
	return ids, nil
}

// Current reports whether the log has an intake that this version has migrated.
func Current(ctx context.Context, db *store.DB) (bool, error) {
	return parked.HasTable(ctx, private.Reader(db), "intake_offered")
}

// IsIn reports whether a log has an intake, of any format.
func IsIn(ctx context.Context, q store.Querier) (bool, error) {
	return parked.HasTable(ctx, q, "intake_sources")
}
