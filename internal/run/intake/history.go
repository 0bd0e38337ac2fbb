package intake

import (
	"cmp"
	"context"
	"database/sql"
	"math"
	"slices"
	"time"

	"github.com/oklog/ulid/v2"

	"outlog/internal/admin/intakestate"
	"outlog/internal/engine/timers"
	"outlog/outbox"
	"outlog/store"
)

// The import history, table intake_imported, has the identity of every row that was read. It
// outlives rows and events. So a row that comes back with a backup is recognised, unless package
// retention has forgotten it.

// keyHistory describes the earlier rows that had the same key as a new row.
type keyHistory struct {
	isDuplicate bool   // An earlier row had the same content too.
	eventID     string // The event of that earlier row, or "" if the row was skipped.
	isKeyReused bool   // The earlier rows all had other content.
	isIDTaken   bool   // An earlier row may have the event id that is made from the key.
}

// maxKeyUses bounds the work for a key that very many rows have.
const maxKeyUses = 64

// readKeyHistory looks up the earlier rows that had the same key (the application's event_id) as a
// new row. It reports whether the row is a duplicate, whether it reuses the key for other content,
// and whether keyID, the event id that is derived from the key, may be taken.
func (r *sourceRecord) readKeyHistory(
	ctx context.Context, tx *store.Tx, identity rowIdentity, keyID ulid.ULID,
) (history keyHistory, err error) {
	const (
		selectUses      = `SELECT event_id, scope FROM intake_imported WHERE key = ? AND scope BETWEEN ? AND ? LIMIT ?`
		selectDuplicate = `SELECT event_id FROM intake_imported WHERE key = ? AND scope IN (?, ?) AND content = ?`
	)

	// A row's scope is its source's id, or sharedScope. An ordinary key matters only in its own
	// source. For a UUID or ULID, search all scopes: a row in sharedScope may be a duplicate, and
	// another tenant's row may have taken keyID.
	minScope, maxScope := r.id, r.id
	if identity.isGloballyUnique {
		minScope, maxScope = sharedScope, math.MaxInt64
	}

	usedIDs, err := store.All(ctx, tx, func(rows *sql.Rows, id *string) error {
		var scope int64
		err := rows.Scan(intakestate.ULIDScanner{Dest: id}, &scope)
		isOwnOrShared := scope == r.id || scope == minScope
		history.isKeyReused = history.isKeyReused || isOwnOrShared
		return err
	}, selectUses, identity.key, minScope, maxScope, maxKeyUses)
	if err != nil {
		return history, err
	}
	if len(usedIDs) == 0 {
		return history, nil
	}

	// Another tenant's row is never a duplicate, so search only r.id and minScope, which is either
	// sharedScope or r.id again.
	duplicate := tx.QueryRowContext(ctx, selectDuplicate, identity.key, minScope, r.id, identity.content)
	history.isDuplicate, err = store.Found(duplicate, intakestate.ULIDScanner{Dest: &history.eventID})
	history.isKeyReused = history.isKeyReused && !history.isDuplicate

	isListCutOff := len(usedIDs) == maxKeyUses
	history.isIDTaken = isListCutOff || slices.Contains(usedIDs, keyID.String())
	return history, err
}

// identify returns the identity by which a row is deduplicated. That is usually its key and its
// content. If an earlier row had both, but was created at another time, this row may be a separate
// event. identify then sets row.isRecurrence, which adds the time to the identity.
//
// eventID is the row's event if the row was imported before, and otherwise "".
func (t *importTx) identify(ctx context.Context, row *Row, contentHash int64, eventID string) (rowIdentity, error) {
	row.isRecurrence = false
	identity := t.record.identify(row, contentHash)

	isRecurrence, err := t.isRecurrence(ctx, row, identity, eventID)
	if err != nil {
		return identity, err
	}
	if !isRecurrence {
		return identity, nil
	}

	row.isRecurrence = true
	return t.record.identify(row, contentHash), nil
}

// isRecurrence reports whether a row has the key and the content of an earlier row, but is a
// separate event because it was created at another time. For example, a table that was emptied may
// give the key 1 to an equal event. eventID is the row's event if it has one already, or else "".
func (t *importTx) isRecurrence(ctx context.Context, row *Row, identity rowIdentity, eventID string) (bool, error) {
	// The time matters for an integer key. In a tenant's file that was replaced, it matters for
	// other keys too, because the file may belong to a new customer.
	fileMayBeReplaced := t.record.rereadAt != 0 // The cursor was rewound at that time.
	hasKey := row.Key != ""
	timeMatters := identity.createdAt != 0 && ((fileMayBeReplaced && hasKey) || row.hasTimedIntegerKey())
	if !timeMatters {
		return false, nil
	}

	earlier, found, err := t.findEarlierRow(ctx, row, identity)
	if err != nil {
		return false, err
	}
	if !found {
		return false, nil
	}

	switch {
	case eventID != "" && earlier.eventID != "":
		// The row was imported before. Keep that decision: it is a recurrence if it got an event of
		// its own.
		return eventID != earlier.eventID, nil
	case row.hasTimedIntegerKey():
		return earlier.hasOtherTimeThan(row, t.record.timesKnownSince), nil
	default: // In a replaced file, only an earlier row from before the replacement counts.
		predatesReplacement := earlier.createdAt != 0 && earlier.createdAt < t.record.rereadAt
		return predatesReplacement && earlier.createdAt != identity.createdAt, nil
	}
}

// earlierRow is what the log remembers of a row that it has imported.
type earlierRow struct {
	eventID    string // "" if the row was skipped
	createdAt  int64  // In Unix milliseconds, or 0 if it is unknown.
	occurredAt string // The event's header. It is read only if the import history has no time.
}

// findEarlierRow returns the event id and the time of the first imported row that had this row's
// identity.
func (t *importTx) findEarlierRow(
	ctx context.Context, row *Row, identity rowIdentity,
) (earlier earlierRow, found bool, err error) {
	const (
		selectEarlier = `
			SELECT event_id, created_at, key, content
			FROM intake_imported
			WHERE key = ? AND scope = ? AND content = ?`
		selectHeader = `
			SELECT coalesce(headers ->> ?1, '') FROM outbox WHERE event_id = ?2
			UNION ALL SELECT coalesce(headers ->> ?1, '') FROM ` + timers.EventsSQL + ` WHERE event_id = ?2`
	)

	var createdAt sql.Null[int64]
	var key, content int64
	result := t.tx.QueryRowContext(ctx, selectEarlier, identity.key, identity.scope, identity.content)
	if found, err = store.Found(result, intakestate.ULIDScanner{Dest: &earlier.eventID}, &createdAt, &key, &content); err != nil {
		return earlier, false, err
	}

	// A stale page can hide a record, or make SQLite return another one.
	isInHistory := found && key == identity.key && content == identity.content
	if isInHistory && createdAt.Valid {
		earlier.createdAt = createdAt.V
		return earlier, true, nil
	}

	// The event has the time too. Older versions stored it only there. And if the record is lost, a
	// new row would otherwise get the earlier row's event id, and be dropped as a duplicate.
	if !isInHistory {
		earlier.eventID = t.record.eventIDFromContent(row).String()
	}
	header := t.tx.QueryRowContext(ctx, selectHeader, outbox.OccurredAt, earlier.eventID)
	isInLog, err := store.Found(header, &earlier.occurredAt)
	return earlier, isInHistory || isInLog, err
}

// hasOtherTimeThan reports whether the earlier row is known to have another creation time than row.
// timesKnownSince is when the log began to store these times, in Unix milliseconds, or 0.
func (e earlierRow) hasOtherTimeThan(row *Row, timesKnownSince int64) bool {
	switch {
	case e.createdAt != 0:
		return e.createdAt != row.CreatedAt.UnixMilli()
	case e.occurredAt != "": // Only the event's header has the time, so compare the header that row would get.
		header := cmp.Or(row.Event.Headers[outbox.OccurredAt], row.CreatedAt.UTC().Format(time.RFC3339Nano))
		return e.occurredAt != header
	default: // The earlier row has no stored time, so it is older than timesKnownSince.
		return timesKnownSince != 0 && row.CreatedAt.UnixMilli() > timesKnownSince
	}
}

// addToHistory remembers a row in intake_imported, so that it is recognised as a duplicate if it is ever
// read again. A skipped row has no event id, and gets NULL.
//
// The keys are random, so a statement for several rows may change more than 64 KiB of pages. SQLite then
// writes the undo journal of every later statement in the transaction to a temporary file.
func addToHistory(ctx context.Context, tx *store.Tx, row importedRow) error {
	const insert = `
		INSERT OR REPLACE INTO intake_imported (key, scope, content, event_id, created_at, read_s)
		VALUES (?, ?, ?, ?, ?, ?)`

	var idBytes any
	if id, err := ulid.ParseStrict(row.eventID); err == nil {
		idBytes = id[:]
	}
	_, err := tx.ExecContext(ctx, insert, row.identity.key, row.identity.scope, row.identity.content,
		idBytes, row.identity.createdAt, tx.Now().Unix())
	return err
}
