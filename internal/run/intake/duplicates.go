package intake

import (
	"context"

	"github.com/oklog/ulid/v2"

	"outlog/outbox"
)

// This file handles the rows whose key or content was seen before.

// findKeyHistory finds out whether a row was imported before, or reuses the key (the application's
// event_id) of another row. keyID is the event id that is derived from that key. An unexpected
// duplicate causes a notice for the operator.
func (t *importTx) findKeyHistory(
	ctx context.Context, row *Row, identity rowIdentity, keyID ulid.ULID,
) (history keyHistory, err error) {
	if !t.isNewKey[identity.key] { // A query for the whole batch may have shown that the key is new.
		if history, err = t.record.readKeyHistory(ctx, t.tx, identity, keyID); err != nil {
			return history, err
		}
	}

	// Duplicates are expected while old rows are read again, and are not reported then.
	isNewRow := t.side == afterCursor && row.Number > t.rereadThrough
	if history.isDuplicate && isNewRow {
		t.addNotice(NoticeDuplicate, "row %d has the event_id and the content of an earlier row, "+
			"so it is not delivered again", row.Number)
	}

	// Early releases recorded their rows in another table, so search that too. Skip a recurrence: its
	// created_at has already shown that it is a new event.
	if !history.isDuplicate && t.hasLegacyRows && !row.isRecurrence {
		history.eventID, history.isDuplicate, err = t.findLegacyEvent(ctx, row, identity)
	}
	return history, err
}

// linkToEvent records a row that needs no new event, and counts it as a duplicate. The ledger and
// the import history then map the row to eventID, which is "" for a row that --from now skips. If
// the row is held, its stored copy is updated too.
func (t *importTx) linkToEvent(ctx context.Context, row *Row, ref RowRef, eventID string) error {
	t.duplicateCount++
	if t.held.rows > 0 {
		if err := t.refreshHeldRow(ctx, row, eventID); err != nil {
			return err
		}
	}

	identity, err := t.identify(ctx, row, ref.contentHash, eventID)
	if err != nil {
		return err
	}
	return t.writeRows(ctx, importedRow{identity: identity, ref: ref, eventID: eventID})
}

// resolveIDConflict handles a row whose event id is in the log already. If another event has the
// id, it appends the row's event under the id that is made from its content instead. If that id is
// taken too, the row is a duplicate.
//
// The row is also a duplicate if the existing event is its own, with the same content and row number.
// The import history has then lost the row, as after damage. A second event would be worse than a
// repeat, because it could supersede the delayed events of later rows.
func (t *importTx) resolveIDConflict(
	ctx context.Context, row *Row, existing outbox.Receipt,
) (usedID, invalidReason string, err error) {
	contentID := t.record.eventIDFromContent(row).String()
	if existing.Differs && existing.ID != contentID {
		return t.appendEvent(ctx, row, contentID)
	}

	t.duplicateCount++
	return existing.ID, "", nil
}

// addRowNotices tells the operator if there is anything unusual about a newly imported row.
// preferredID differs from eventID if another event had that id.
func (t *importTx) addRowNotices(row *Row, history keyHistory, preferredID, eventID string) {
	isKeyReused := history.isKeyReused && row.Key != ""
	wasIDTaken := eventID != preferredID

	switch {
	case row.isRecurrence:
		t.addNotice(NoticeReusedKey, "row %d has the event_id and the content of an earlier row but another created_at, "+
			"so it became an event of its own, %s", row.Number, eventID)
	case isKeyReused || wasIDTaken:
		t.addNotice(NoticeReusedKey, "row %d has the event_id of an earlier row but other content, "+
			"so it became an event of its own, %s", row.Number, eventID)
	case t.side == upToCursor:
		t.addNotice(NoticeLateRow, "row %d appeared or changed after later rows were imported, "+
			"so its event %s is delivered after theirs", row.Number, eventID)
	}

	if row.Remark != "" {
		t.addNotice(NoticeUnparsedValue, "row %d: %s", row.Number, row.Remark)
	}
}
