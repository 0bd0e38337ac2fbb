package intake

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"reflect"
	"time"

	"outlog/internal/base/platform"
	"outlog/store"
)

// manyRows is the number of rows above which a first start asks where to begin.
const manyRows = 100

// IsMany reports whether a first start asks where to begin in a table whose oldest rows are b.
func (b Batch) IsMany() bool {
	return len(b.Rows) > manyRows || (b.More() && b.Last-b.Rows[0].Number > manyRows)
}

// auditAtStart bounds how long Begin spends on rows that were there before it.
const auditAtStart = 2 * time.Second

// Begin decides where the intake starts, so that every row that is committed afterwards is
// imported. It fails only with a *FromError or when ctx ends; Status reports other trouble,
// and Run tries again.
func (in *Intake) Begin(ctx context.Context) error {
	err := WhileBusy(ctx, func() error { return in.begin(ctx, true) })
	if errors.Is(err, ErrBusy) {
		in.busySince = time.Now().Add(-busyPatience)
	}
	for end := time.Now().Add(auditAtStart); err == nil && in.record.settling() && time.Now().Before(end); {
		_, err = in.step(ctx)
	}
	if errors.Is(err, ErrFrom) {
		return err
	}
	in.recordResult(ctx, err)
	return ctx.Err()
}

// begin finds the source's record, or decides where a new source starts. If write is set it
// stores the result, and Options.From no longer applies.
func (in *Intake) begin(ctx context.Context, write bool) error {
	read := in.source.Follow
	if !write { // it takes milliseconds to end a subscription to changes
		read = in.source.Read
	}
	b, unread := read(ctx, beforeAll)
	s, err := in.findRecord(ctx, b, unread == nil)
	if err == nil {
		err = s.readTenancy(ctx, in.db.Reader())
	}
	if err != nil {
		return err
	}
	in.required = in.required || s.wasRead()
	fresh := s.id == 0 || s.awaitedAt != 0
	var skipped *Row // the last one
	switch {
	case fresh && unread == nil:
		skipped, err = in.start(ctx, s, b)
		if errors.Is(err, ErrFrom) && in.record.awaitedAt > 0 {
			err = errors.Join(err, in.change(ctx, func(tx *store.Tx, s *record) error {
				s.awaitedAt = asked
				return s.save(ctx, tx)
			}))
		}
		if err != nil {
			return err
		}
		s.awaitedAt = 0
	case fresh && (errors.Is(unread, ErrAbsent) || in.opts.From == Now || in.opts.tenant != ""):
		s.awaitedAt = cmp.Or(s.awaitedAt, time.Now().UnixMicro())
	case fresh:
		return unread
	}
	if registered := in.record.id != 0 && in.record.id == s.id; !write || (unread != nil && registered) {
		return unread
	}
	logFile := platform.FileID(in.db.Path())
	otherLogFile := s.logFile != "" && s.logFile != logFile
	copied := !fresh && (in.opts.Restored || otherLogFile)
	var used bool // the log has events, so the data directory is not new
	if err := in.db.Reader().QueryRowContext(ctx, `SELECT EXISTS (SELECT 1 FROM outbox)`).Scan(&used); err != nil {
		return err
	}
	if s, err = in.register(ctx, s, fresh, logFile, skipped); err != nil {
		return err
	}
	in.record, in.opts.Restored = s, false
	switch {
	case copied:
		in.notice(Fresh, "the data directory is a copy or was restored: events that were delivered since it was saved may be sent again with the same ids, "+
			"also after later events of their aggregate, and aggregate versions continue from the saved ones")
	case fresh && unread == nil:
		in.reportExistingRows(b, skipped, used)
	}
	if unread != nil {
		return unread
	}
	return in.resume(ctx)
}

// start decides what becomes of the rows that a new source has at its first read. It returns
// the last one to skip, nil for none.
func (in *Intake) start(ctx context.Context, s record, b Batch) (*Row, error) {
	if in.opts.From == Beginning || len(b.Rows) == 0 {
		return nil, nil
	}
	if known, err := in.anyImported(ctx, b.Rows); err != nil || known {
		return nil, err
	}
	if in.opts.tenant != "" { // a copy must not get a cursor, or it would never be held
		s.tenant = in.opts.tenant
		if copied, err := s.findOriginal(ctx, in.db.Reader(), b.Rows); err != nil || copied.row != 0 {
			return nil, err
		}
	}
	var ask error
	if b.IsMany() {
		ask = &FromError{Source: in.source.Name(), Rows: len(b.Rows)}
	}
	waited := in.record.id != 0 // by this process
	if in.opts.Marks != nil && s.awaitedAt <= 0 && !waited {
		skipped, decided, err := in.startAtMark(ctx)
		if err != nil || decided {
			return skipped, err
		}
		if in.opts.From == Now {
			s.awaitedAt = in.opts.Marks.At.UnixMicro()
		}
	}
	awaited := time.UnixMicro(s.awaitedAt)
	switch {
	case in.opts.From == "" && s.awaitedAt > 0:
		return nil, nil
	case in.opts.From == "", s.awaitedAt == asked && waited:
		return nil, ask
	}
	last, err := in.source.Find(ctx, []int64{b.Last})
	if err != nil || last[0] == nil {
		return nil, cmp.Or(err, fmt.Errorf("%s %w: it has changed meanwhile", in.source.Name(), ErrBusy))
	}
	// A file that appears late may have rows from before the start, which are skipped, and
	// rows from after it, which are not. If many rows do not show which they are, the
	// operator decides with another start.
	old := func(r *Row) bool { return !r.CreatedAt.IsZero() && r.CreatedAt.Before(awaited.Truncate(time.Second)) }
	switch {
	case s.awaitedAt <= 0, b.Modified.Before(awaited.Add(-clockTick)), old(last[0]):
		return last[0], nil
	case ask != nil && waited:
		return nil, ask
	}
	var skipped *Row
	for i := 0; i < len(b.Rows) && old(&b.Rows[i]); i++ {
		skipped = &b.Rows[i]
	}
	return skipped, nil
}

// clockTick is how far the time of a file may lag behind the clock.
const clockTick = 20 * time.Millisecond

// asked is the value of record.awaitedAt once the operator has been asked where to begin.
const asked = -1

// anyImported reports whether one of the rows has a globally unique key that the log knows.
func (in *Intake) anyImported(ctx context.Context, rows []Row) (known bool, err error) {
	for i := 0; i < len(rows) && !known && err == nil; i++ {
		if key, global := canonical(rows[i].KeyText); global {
			id := idOfKey(rows[i].Key, rows[i].IDTime)
			err = in.db.Reader().QueryRowContext(ctx, `SELECT EXISTS (SELECT 1 FROM intake_imported WHERE key = ? AND scope = 0)
				OR EXISTS (SELECT 1 FROM intake_known WHERE event_id = ?)`, hash64(key), id[:]).Scan(&known)
		}
	}
	return known, err
}

// register stores that a record belongs to the source at its current path, with its held rows. It
// writes nothing if that is known already. fresh says that begin has changed the record.
func (in *Intake) register(ctx context.Context, found record, fresh bool, logFile string, skipped *Row) (s record, err error) {
	path := in.source.Name()
	placed := found
	placed.path = path
	placed.relative = relativeTo(in.db, path)
	placed.logFile = logFile
	placed.listed = true
	placed.file = cmp.Or(platform.FileID(path), found.file)
	placed.keep = in.opts.Remove != nil && !*in.opts.Remove
	placed.tenant = in.opts.tenant
	placed.missingSince = 0
	if placed.tenant == "" {
		placed.tenancy = tenancy{}
	}
	if !fresh && reflect.DeepEqual(placed, found) && in.opts.Group.relays.Load() {
		return found, nil
	}
	err = in.db.Update(ctx, func(tx *store.Tx) (err error) {
		s = placed
		if err := errors.Join(in.displace(ctx, tx, found), noteRelays(ctx, tx)); err != nil {
			return err
		}
		if s.label == "" {
			if s.label, err = in.freeLabel(ctx, tx); err != nil {
				return err
			}
		}
		if skipped != nil {
			s.cursor = max(skipped.Number, 0)
			s.skipThrough = cmp.Or(s.cursor, -1)
		}
		if err := errors.Join(s.save(ctx, tx), s.saveTenancy(ctx, tx)); err != nil || skipped == nil {
			return err
		}
		p := skipped.Place()
		return errors.Join(s.enter(ctx, tx, p, ""), remember(ctx, tx, s.identify(skipped, p.content), ""))
	})
	if err != nil {
		return s, fmt.Errorf("store where to begin in %s: %w", path, err)
	}
	in.opts.Group.relays.Store(true)
	return s, nil
}

// freeLabel returns a label that no other source has, because two sources must not make the same ids.
func (in *Intake) freeLabel(ctx context.Context, tx *store.Tx) (string, error) {
	path := filepath.ToSlash(in.source.Name())
	first := in.opts.Group.labelOf(path)
	if in.opts.tenant != "" {
		first = "tenant " + in.opts.tenant
	}
	for _, label := range []string{first, path} {
		if others, err := readRecords(ctx, tx, `label = ?`, label); err != nil || len(others) == 0 {
			return label, err
		}
	}
	return fmt.Sprint(path, "#", tx.Now().UnixMicro()), nil
}

// displace frees the source's path and tenant for its record s, and moves the held rows of s there. The record
// of a file that was read stays for good, so that no other file gets its id.
func (in *Intake) displace(ctx context.Context, tx *store.Tx, s record) error {
	path := in.source.Name()
	if _, err := tx.ExecContext(ctx, `UPDATE intake_sources SET listed = 0 WHERE `+isNamed, in.opts.tenant); err != nil {
		return err
	}
	all, err := readRecords(ctx, tx, `id = ? OR name = ? OR relative = ''`, s.id, path)
	moveHeld := func(from, to string) {
		_, failed := tx.ExecContext(ctx, `UPDATE intake_held SET source = ?1 WHERE source = ?2 AND ?1 <> ?2`, to, from)
		err = cmp.Or(err, failed)
	}
	var same []string // paths of this source
	for _, other := range all {
		var failed error
		switch {
		case other.id == s.id:
			same = append(same, other.path)
		case other.path == path && other.wasRead():
			former := fmt.Sprintf("%s (former file %d)", path, other.id)
			moveHeld(path, former)
			_, failed = tx.ExecContext(ctx, `UPDATE intake_sources SET name = ?, listed = 0 WHERE id = ?`, former, other.id)
		// A missing file gets an empty record, and format 1 left one behind at each move.
		case other.path == path, s.wasRead() && other.relative == "" && other.movedTo(path) && !in.opts.Group.claims(other):
			same = append(same, other.path)
			failed = deleteRecord(ctx, tx, other.id)
		}
		err = cmp.Or(err, failed)
	}
	for _, from := range same {
		moveHeld(from, path)
	}
	return err
}

// reportExistingRows says what follows for the rows that a new source already has. used says that
// the source joins a log with events, whose data directory must not be called new or be deleted.
func (in *Intake) reportExistingRows(b Batch, skipped *Row, used bool) {
	advice := "if this data directory replaces a lost one, stop outlog, delete the directory and start with --from beginning"
	if used {
		advice = "to deliver one of them, insert it again with a new event_id"
	}
	switch {
	case skipped != nil:
		in.opts.Logger.Warn("--from now skips the rows that were already in the table; they are not delivered and not deleted", "through_row", skipped.Number, "advice", advice)
	case len(b.Rows) > 0 && b.Rows[0].Number > 1 && !used: // earlier rows were deleted, probably by outlog
		in.notice(Fresh, "the data directory is new, but the table was used before: "+afterLoss)
	case len(b.Rows) > 0 && b.Rows[0].Number > 1 && in.opts.tenant == "":
		in.opts.Logger.Warn("the rows that are already in the table will be delivered", "note", "if another data directory has read this file, its events may be sent again with the same ids")
	case len(b.Rows) > 0 && in.opts.tenant == "":
		in.opts.Logger.Info("the rows that are already in the table will be delivered")
	}
}

const afterLoss = "events may be sent again with the same ids, aggregate versions start again at 1, and generated signing secrets are new unless their files were kept"

// resume loads what the intake keeps in memory about its source.
func (in *Intake) resume(ctx context.Context) error {
	if err := in.db.Reader().QueryRowContext(ctx, `SELECT EXISTS (SELECT 1 FROM intake_known)`).Scan(&in.legacy); err != nil {
		return err
	}
	if err := in.resumeHeld(ctx); err != nil {
		return err
	}
	in.begun = true
	in.behind = true
	in.decided = true
	in.audit.wanted, in.removal.wanted = true, true
	in.update(func(s *Status) { s.Number, s.Read = in.record.cursor, true })
	return nil
}
