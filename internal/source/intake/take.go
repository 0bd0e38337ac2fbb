package intake

import (
	"context"
	"errors"
	"fmt"
	"math"
	"path/filepath"
	"strconv"
	"strings"

	"outlog/internal/base/platform"
	"outlog/outbox"
	"outlog/store"
)

// follow imports the rows after the cursor. The same read shows whether the row at the cursor
// is still the one that was imported; if it is not, the source is read from its beginning.
func (in *Intake) follow(ctx context.Context) error {
	s := &in.record
	b, err := in.source.Follow(ctx, max(s.cursor, 1))
	if err == nil {
		err = in.observe(ctx, b)
	}
	if err != nil {
		return err
	}
	if s.tenant != "" {
		if s.cursor == 0 && len(b.Rows) > 0 {
			syncAbove(filepath.Dir(b.File))
		}
		if s.cursor == 0 { // or two copies could both be found to be the first
			in.opts.Group.firstRows.Lock()
			defer in.opts.Group.firstRows.Unlock()
		}
		if err := in.holdIfCopy(ctx, b); err != nil {
			return err
		}
	}
	in.behind = b.More() || (s.accepted && len(b.Rows) > 0) // the next read ends the acceptance, which covers only these rows
	rows := b.Rows
	if s.cursor > 0 {
		var first *Row
		if len(rows) > 0 {
			first, rows = &rows[0], rows[1:]
		}
		if same, err := s.atCursor(ctx, in.db.Reader(), first); err != nil {
			return err
		} else if !same {
			return in.readAgain(ctx, b.Last)
		}
	}
	if len(rows) == 0 {
		return nil
	}
	return in.take(ctx, rows, following)
}

// syncAbove makes the name of a folder survive a power cut, because a new tenant may have a new folder. It
// leaves out the folders that this user may not read, where the application makes none either.
func syncAbove(folder string) {
	for ; folder != filepath.Dir(folder); folder = filepath.Dir(folder) {
		_ = platform.SyncDir(filepath.Dir(folder))
	}
}

// observe records what a read says about the source as a whole.
func (in *Intake) observe(ctx context.Context, b Batch) error {
	if !b.Layout.equal(in.record.layout) {
		if err := in.change(ctx, func(tx *store.Tx, s *record) error { return s.relayout(ctx, tx, b.Layout) }); err != nil {
			return err
		}
		in.audit = pass{wanted: true}
	}
	if in.file != "" && in.file != b.File {
		in.notice(Reread, fmt.Sprintf("the path now leads to %s; rows that are still written to %s are not read", b.File, in.file))
	}
	if !b.Modified.Equal(in.modified) || in.shared != b.Shared {
		in.audit.wanted, in.removal.wanted = true, true
	}
	in.file = b.File
	in.modified = b.Modified
	in.shared = b.Shared
	in.update(func(s *Status) {
		s.Last, s.Removes = b.Last, in.removes()
		if in.opts.Remove == nil {
			s.Shared = b.Shared
		}
	})
	return nil
}

// change stores a change of the source's record.
func (in *Intake) change(ctx context.Context, do func(*store.Tx, *record) error) error {
	var s record
	err := in.db.UpdateLazy(ctx, func(tx *store.Tx) error {
		s = in.record
		return do(tx, &s)
	})
	if err == nil {
		in.record = s
	}
	return err
}

// readAgain moves the cursor to the source's beginning.
func (in *Intake) readAgain(ctx context.Context, last int64) error {
	lost := in.record.cursor
	err := in.change(ctx, func(tx *store.Tx, s *record) error {
		// Those numbers may now belong to new rows.
		s.cursor = 0
		s.skipThrough = 0
		s.legacyThrough = 0
		if s.tenant != "" {
			s.tenancy = tenancy{tenant: s.tenant, rereadAt: tx.Now().UnixMilli()}
		}
		return errors.Join(s.save(ctx, tx), s.saveTenancy(ctx, tx))
	})
	if err != nil {
		return err
	}
	in.behind = true
	in.rereadThrough = last
	in.audit = pass{wanted: true}
	in.notice(Reread, in.record.whyReread(lost))
	return nil
}

// arrival says how rows were found.
type arrival bool

const (
	following arrival = false // after the cursor, which moves past them
	auditing  arrival = true  // below the cursor
)

// importing is one transaction that imports rows. What it counts and notices is reported
// only after the commit.
type importing struct {
	*Intake
	tx            *store.Tx
	how           arrival
	held          heldSize
	events, known int64
	stuck         int64 // rows that were held after the last of the events
	notices       []Notice
}

// transact runs do in one transaction. A power cut undoes all of it, and the rows are then
// still in the source, so it need not wait for the disk.
func (in *Intake) transact(ctx context.Context, how arrival, do func(*importing) error) error {
	if err := in.source.Sync(); err != nil { // an event must not outlive the commit that made it
		return err
	}
	var t importing
	err := in.db.UpdateLazy(ctx, func(tx *store.Tx) error {
		t = importing{Intake: in, tx: tx, how: how, held: in.held}
		if err := do(&t); err != nil {
			return err
		}
		return t.countProgress(ctx)
	})
	if err != nil {
		return fmt.Errorf("import rows: %w", err)
	}
	in.held, in.removal.wanted = t.held, true
	in.removal.count(t.events + t.known)
	for _, n := range t.notices {
		in.notice(n.Kind, n.Text)
	}
	in.update(func(s *Status) {
		s.Taken += t.events
		s.Known += t.known
		s.Held = t.held.rows
	})
	return nil
}

// countProgress adds the transaction's rows to the counts of ReadProgress.
func (t *importing) countProgress(ctx context.Context) error {
	if t.events+t.stuck == 0 {
		return nil
	}
	_, err := t.tx.ExecContext(ctx, `UPDATE intake_sources SET done = done + ?1, stuck = iif(?1 > 0, 0, stuck) + ?2 WHERE name = ?3`, t.events, t.stuck, t.record.path)
	return err
}

// take imports rows, which are ordered by number, together with the cursor.
func (in *Intake) take(ctx context.Context, rows []Row, how arrival) error {
	last := rows[len(rows)-1].Number
	err := in.transact(ctx, how, func(t *importing) error {
		entries, err := in.record.entries(ctx, t.tx, rows[0].Number, last)
		for i := 0; i < len(rows) && err == nil; i++ {
			e, entered := entries[rows[i].Number]
			if p := rows[i].Place(); entered && e.is(&rows[i], p) {
				err = t.link(ctx, &rows[i], p, e.eventID)
			} else {
				err = t.takeRow(ctx, &rows[i], p)
			}
		}
		if err == nil && how == following {
			_, err = t.tx.ExecContext(ctx, `UPDATE intake_sources SET number = ?, updated_at = ? WHERE name = ?`, last, t.tx.Now().UnixMicro(), in.record.path)
		}
		return err
	})
	if err == nil && how == following {
		in.record.cursor = last
		in.update(func(s *Status) { s.Number = last })
	}
	return err
}

// takeRow makes an event of a row that the ledger does not have, unless an earlier row had
// its key and its content.
func (t *importing) takeRow(ctx context.Context, r *Row, p Place) error {
	s := &t.record
	who, err := t.identify(ctx, r, p.content, "")
	if err != nil {
		return err
	}
	byKey := idOfKey(r.Key, r.IDTime)
	v, err := s.findEarlierUses(ctx, t.tx, who, byKey)
	if err == nil && v.repeat && t.how == following && r.Number > t.rereadThrough {
		t.note(Repeated, "row %d has the event_id and the content of an earlier row, so it is not delivered again", r.Number)
	}
	if err == nil && !v.repeat && t.legacy && !r.again {
		v.eventID, v.repeat, err = t.legacyEvent(ctx, t.tx, r, who)
	}
	switch {
	case err != nil:
		return err
	case v.repeat || s.skips(r.Number):
		return t.link(ctx, r, p, v.eventID)
	}
	id := byKey
	if !who.global || v.idTaken {
		id = s.idOfContent(r)
	}
	eventID, err := t.admit(ctx, r, id.String())
	if err != nil {
		return fmt.Errorf("row %d: %w", r.Number, err)
	}
	switch {
	case r.again:
		t.note(Reused, "row %d has the event_id and the content of an earlier row but another created_at, so it became an event of its own, %s", r.Number, eventID)
	case v.reused && r.Key != "", eventID != id.String():
		t.note(Reused, "row %d has the event_id of an earlier row but other content, so it became an event of its own, %s", r.Number, eventID)
	case t.how == auditing:
		t.note(Late, "row %d appeared or changed after later rows were imported, so its event %s is delivered after theirs", r.Number, eventID)
	}
	if r.Remark != "" {
		t.note(Unclear, "row %d: %s", r.Number, r.Remark)
	}
	return errors.Join(remember(ctx, t.tx, who, eventID), s.enter(ctx, t.tx, p, eventID))
}

// link records that a row belongs to an event that exists already, or was skipped.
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
	return errors.Join(remember(ctx, t.tx, who, eventID), t.record.enter(ctx, t.tx, p, eventID))
}

// admit appends a new row's event, or holds the row. It returns the id that it has used.
func (t *importing) admit(ctx context.Context, r *Row, id string) (string, error) {
	if t.held.rows > 0 {
		if waits, err := t.isBlocked(ctx, r); err != nil || waits {
			if err != nil {
				return "", err
			}
			return t.hold(ctx, r, id, "blocked", "")
		}
	}
	id, reason, err := t.append(ctx, r, id)
	if err != nil || reason == "" {
		return id, err
	}
	t.note(invalid, "row %d", r.Number)
	return t.hold(ctx, r, id, "dead", reason)
}

// maxKeyHeader bounds the header with the application's id, which counts towards no other limit.
const maxKeyHeader = 1024

// received returns a row's event, without an id.
func (r *Row) received(tenant string) outbox.Received {
	e := outbox.Received{Event: OfTenant(r.Event, tenant), CreatedAt: r.CreatedAt, Origin: map[string]string{outbox.SourceRow: strconv.FormatInt(r.Number, 10)}}
	if r.KeyText != "" {
		e.Origin[outbox.SourceEventID] = validText(r.KeyText[:min(len(r.KeyText), maxKeyHeader)])
	}
	return e
}

// append puts a row's event into the log, and returns its id. That is another one than asked
// for if the log has given that id to other content. reason says why the row is no event.
func (t *importing) append(ctx context.Context, r *Row, id string) (used, reason string, err error) {
	if r.Invalid != "" {
		return id, r.Invalid, nil
	}
	e := r.received(t.record.tenant)
	e.ID = id
	receipt, err := t.log.Receive(ctx, t.tx, e)
	if byContent := t.record.idOfContent; err == nil && receipt.Known && byContent(r).String() != id {
		e.ID = byContent(r).String()
		receipt, err = t.log.Receive(ctx, t.tx, e)
	}
	wrong, isWrong := errors.AsType[*outbox.InvalidEventError](err)
	switch {
	case isWrong: // only the cause, without the log's wrapping
		return id, reasonOf(wrong), nil
	case errors.Is(err, outbox.ErrInvalidEvent), errors.Is(err, outbox.ErrUnknownVersion):
		return id, err.Error(), nil
	case err == nil && receipt.Known: // the id is made from the content, so this is the same event
		t.known++
	case err == nil:
		t.events++
		t.stuck = 0
	}
	return e.ID, "", err
}

// note keeps the first notice of each kind for after the commit.
func (t *importing) note(kind Kind, format string, args ...any) {
	for _, n := range t.notices {
		if n.Kind == kind {
			return
		}
	}
	t.notices = append(t.notices, Notice{Kind: kind, Text: fmt.Sprintf(format, args...)})
}

func validText(s string) string { return strings.ToValidUTF8(s, "\uFFFD") }

// beforeAll is below the number of every row.
const beforeAll = math.MinInt64
