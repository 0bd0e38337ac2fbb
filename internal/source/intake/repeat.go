package intake

import (
	"context"

	"github.com/oklog/ulid/v2"
)

// This file handles the rows whose key or content was seen before.

// findKeyHistory looks for earlier rows with the same key, in the import history and among the rows
// of format 1. keyID is the event id that is made from the row's key.
func (t *importing) findEarlier(
	ctx context.Context, r *Row, who identity, byKey ulid.ULID,
) (v verdict, err error) {
	if !t.isNew[who.key] {
		if v, err = t.record.findEarlierUses(ctx, t.tx, who, byKey); err != nil {
			return v, err
		}
	}

	// Duplicates are expected in an audit and after a rewind, and are not reported then.
	isNewRow := t.how == following && r.Number > t.rereadThrough
	if v.repeat && isNewRow {
		t.note(Repeated, "row %d has the event_id and the content of an earlier row, "+
			"so it is not delivered again", r.Number)
	}

	if !v.repeat && t.legacy && !r.again {
		v.eventID, v.repeat, err = t.legacyEvent(ctx, t.tx, r, who)
	}
	return v, err
}

// linkToEvent records that a row belongs to an existing event, or was skipped if eventID is "".
func (t *importing) link(ctx context.Context, r *Row, p Place, eventID string) error {
	t.known++
	if t.held.rows > 0 {
		if err := t.relink(ctx, r, eventID); err != nil {
			return err
		}
	}

	who, err := t.identify(ctx, r, p.content, eventID)
	if err != nil {
		return err
	}
	return t.store(ctx, imported{who: who, place: p, eventID: eventID})
}

// resolveIDConflict handles a row whose event id is in the log already. It appends the event under
// the id that is made from its content instead. If that id is taken too, the row is a duplicate.
func (t *importing) appendAgain(
	ctx context.Context, r *Row, id string,
) (used, reason string, err error) {
	if byContent := t.record.idOfContent(r).String(); byContent != id {
		return t.append(ctx, r, byContent)
	}
	t.known++
	return id, "", nil
}

// addRowNotices tells the operator if there is anything unusual about a newly imported row.
// preferredID differs from eventID if another event had that id.
func (t *importing) noteOddities(r *Row, earlier verdict, wanted, eventID string) {
	switch {
	case r.again:
		t.note(Reused, "row %d has the event_id and the content of an earlier row but another created_at, "+
			"so it became an event of its own, %s", r.Number, eventID)
	case earlier.reused && r.Key != "", eventID != wanted:
		t.note(Reused, "row %d has the event_id of an earlier row but other content, "+
			"so it became an event of its own, %s", r.Number, eventID)
	case t.how == auditing:
		t.note(Late, "row %d appeared or changed after later rows were imported, "+
			"so its event %s is delivered after theirs", r.Number, eventID)
	}

	if r.Remark != "" {
		t.note(Unclear, "row %d: %s", r.Number, r.Remark)
	}
}
