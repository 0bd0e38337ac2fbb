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
	"outlog/internal/base/private"
	"outlog/store"
)

// manyRows is the number of rows above which a first start asks where to begin.
const manyRows = 100

// HasManyRows reports whether a table has so many rows that a first start asks the operator where
// to begin. b must be the table's first batch.
func (b Batch) IsMany() bool {
	return len(b.Rows) > manyRows || (b.More() && b.Last-b.Rows[0].Number > manyRows)
}

// resolver identifies the file behind a source. It finds the file's record (recognise.go,
// tenancy.go), decides where a new source begins (start.go, marks.go), and detects copies (copies.go).
type origin struct {
	*subject
	required bool // This run or an earlier run has read the source.
}

// resolution is the result of the first read of a source.
type finding struct {
	record
	first   Batch
	unread  error // If it is not nil, firstBatch is invalid.
	fresh   bool  // The source had no starting point before this read.
	skipped *Row  // The last row that Options.From skips, or nil.
}

// resolve reads the source's first rows and finds its record. For a new source it also decides
// where to begin. It does not store the record.
func (o *origin) find(ctx context.Context, read func(context.Context, int64) (Batch, error)) (f finding, err error) {
	f.first, f.unread = read(ctx, beforeAll)
	if f.record, err = o.findRecord(ctx, f.first, f.unread == nil); err != nil {
		return f, err
	}
	if err := f.readTenancy(ctx, private.Reader(o.db)); err != nil {
		return f, err
	}

	o.required = o.required || f.wasRead()
	f.fresh = f.id == 0 || f.awaitedAt != 0
	switch {
	case !f.fresh:
		return f, nil
	case f.unread == nil:
		f.skipped, err = o.start(ctx, f.record, f.first)
		f.awaitedAt = 0
		if errors.Is(err, ErrFrom) {
			return f, errors.Join(err, o.noteAsked(ctx))
		}
		return f, err
	case errors.Is(f.unread, ErrAbsent) || o.opts.From == Now || o.opts.tenant != "":
		f.awaitedAt = cmp.Or(f.awaitedAt, time.Now().UnixMicro())
		return f, nil
	}
	return f, f.unread
}

// recordOperatorAsked stores that the operator has been asked where to begin, if the intake has
// been waiting for the source.
func (o *origin) noteAsked(ctx context.Context) error {
	if o.record.awaitedAt <= 0 {
		return nil
	}
	return o.change(ctx, func(tx *store.Tx, s *record) error {
		s.awaitedAt = asked
		return s.save(ctx, tx)
	})
}

// check is a dry run of register.
func (o *origin) check(ctx context.Context) error {
	// Follow would subscribe to changes, and ending a subscription takes milliseconds.
	f, err := o.find(ctx, o.source.Read)
	return cmp.Or(err, f.unread)
}

// register finds or creates the source's record, and stores it. Once it has succeeded, Options.From
// no longer applies. If the source cannot be read, register returns that error, but may first store
// a record that says since when the source is awaited.
func (o *origin) settle(ctx context.Context) error {
	f, err := o.find(ctx, o.source.Follow)
	if err != nil {
		return err
	}
	if registered := o.record.id != 0 && o.record.id == f.id; f.unread != nil && registered {
		return f.unread
	}

	logFile := platform.FileID(o.db.Path())
	otherLogFile := f.logFile != "" && f.logFile != logFile
	copied := !f.fresh && (o.opts.Restored || otherLogFile)
	var used bool // the log has events, so the data directory is not new
	if err := private.Reader(o.db).QueryRowContext(ctx, `SELECT EXISTS (SELECT 1 FROM outbox)`).Scan(&used); err != nil {
		return err
	}

	s, err := o.register(ctx, f.record, f.fresh, logFile, f.skipped)
	if err != nil {
		return err
	}
	o.record, o.opts.Restored = s, false

	switch {
	case copied:
		o.noticeFresh("the data directory is a copy or was restored: events that were delivered since it was saved may be sent again with the same ids, " +
			"also after later events of their aggregate, and aggregate versions continue from the saved ones")
	case f.fresh && f.unread == nil:
		o.reportExistingRows(f.first, f.skipped, used)
	}
	return f.unread
}

// noticeFresh reports a new or restored data directory, once for all tenants.
func (o *origin) noticeFresh(text string) {
	if o.opts.tenant == "" || !o.opts.Group.fresh.Swap(true) {
		o.notice(Fresh, text)
	}
}

// chooseStart decides which of a new source's existing rows are skipped. It returns the last row to
// skip, or nil to import all rows. It returns a *FromError if the operator must decide.
func (o *origin) start(ctx context.Context, s record, b Batch) (*Row, error) {
	if o.opts.From == Beginning || len(b.Rows) == 0 {
		return nil, nil
	}
	known, err := o.anyImported(ctx, b.Rows)
	if err != nil {
		return nil, err
	}
	if known {
		return nil, nil
	}
	if o.opts.tenant != "" { // a copy must not get a cursor, or it would never be held
		s.tenant = o.opts.tenant
		copied, err := s.findOriginal(ctx, private.Reader(o.db), b.Rows)
		if err != nil {
			return nil, err
		}
		if copied.row != 0 {
			return nil, nil
		}
	}
	var ask error
	if b.IsMany() {
		ask = &FromError{Source: o.source.Name(), Rows: len(b.Rows)}
	}
	waited := o.record.id != 0 // by this process
	if o.opts.Marks != nil && s.awaitedAt <= 0 && !waited {
		skipped, decided, err := o.startAtMark(ctx)
		if err != nil {
			return skipped, err
		}
		if decided {
			return skipped, nil
		}
		if o.opts.From == Now {
			s.awaitedAt = o.opts.Marks.At.UnixMicro()
		}
	}
	awaited := time.UnixMicro(s.awaitedAt)
	switch {
	case o.opts.From == "" && s.awaitedAt > 0:
		return nil, nil
	case o.opts.From == "", s.awaitedAt == asked && waited:
		return nil, ask
	}
	last, err := o.source.Find(ctx, []int64{b.Last})
	if err != nil {
		return nil, err
	}
	if last[0] == nil {
		return nil, fmt.Errorf("%s %w: it has changed meanwhile", o.source.Name(), ErrBusy)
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

// operatorAsked is the value of sourceRecord.awaitedAt once the operator has been asked where to begin.
const asked = -1

// anyImported reports whether one of the rows has a globally unique key that the log knows.
func (o *origin) anyImported(ctx context.Context, rows []Row) (known bool, err error) {
	for i := 0; i < len(rows) && !known; i++ {
		if key, global := canonical(rows[i].KeyText); global {
			id := idOfKey(rows[i].Key, rows[i].IDTime)
			err = private.Reader(o.db).QueryRowContext(ctx, `SELECT EXISTS (SELECT 1 FROM intake_imported WHERE key = ? AND scope = 0)
				OR EXISTS (SELECT 1 FROM intake_known WHERE event_id = ?)`, hash64(key), id[:]).Scan(&known)
		}
		if err != nil {
			return known, err
		}
	}
	return known, nil
}

// saveRecord stores found as the record of the source at its current path, and returns the result.
// For a known source that has not changed it writes nothing.
func (o *origin) register(
	ctx context.Context, found record, fresh bool, logFile string, skipped *Row,
) (s record, err error) {
	path := o.source.Name()
	placed := found
	placed.path = path
	placed.relative = relativeTo(o.db, path)
	placed.logFile = logFile
	placed.listed = true
	placed.file = cmp.Or(platform.FileID(path), found.file)
	placed.keep = o.opts.Remove != nil && !*o.opts.Remove
	placed.tenant = o.opts.tenant
	placed.missingSince = 0
	if placed.tenant == "" {
		placed.tenancy = tenancy{}
	}
	if !fresh && reflect.DeepEqual(placed, found) && o.opts.Group.relays.Load() {
		return found, nil
	}

	err = o.db.Update(ctx, func(tx *store.Tx) (err error) {
		s = placed
		if err := errors.Join(o.noteSuccession(ctx, tx, found), o.displace(ctx, tx, found), noteRelays(ctx, tx)); err != nil {
			return err
		}

		if s.label == "" {
			if s.label, err = o.freeLabel(ctx, tx); err != nil {
				return err
			}
		}

		if skipped != nil {
			s.cursor = max(skipped.Number, 0)
			s.skipThrough = cmp.Or(s.cursor, -1)
		}
		if err := errors.Join(s.save(ctx, tx), s.saveTenancy(ctx, tx)); err != nil {
			return err
		}
		if skipped == nil {
			return nil
		}
		p := skipped.Place()
		r := imported{who: s.identify(skipped, p.content), place: p}
		return errors.Join(s.enter(ctx, tx, r), remember(ctx, tx, r))
	})
	if err != nil {
		return s, fmt.Errorf("store where to begin in %s: %w", path, err)
	}

	o.opts.Group.relays.Store(true)
	return s, nil
}

// chooseLabel returns a label that no other source has. The label goes into event ids, and two
// sources must not produce the same ids.
func (o *origin) freeLabel(ctx context.Context, tx *store.Tx) (string, error) {
	path := filepath.ToSlash(o.source.Name())
	first := o.opts.Group.labelOf(path)
	if o.opts.tenant != "" {
		first = "tenant " + o.opts.tenant
	}

	for _, label := range []string{first, path} {
		others, err := readRecords(ctx, tx, `label = ?`, label)
		if err != nil {
			return label, err
		}
		if len(others) == 0 {
			return label, nil
		}
	}
	return fmt.Sprint(path, "#", tx.Now().UnixMicro()), nil
}

// claimPath takes the source's path and tenant name away from all other records, so that record can
// be stored with them. Held rows refer to their source by its path, so they move along.
func (o *origin) displace(ctx context.Context, tx *store.Tx, s record) error {
	path := o.source.Name()
	if _, err := tx.ExecContext(ctx, `UPDATE intake_sources SET listed = 0 WHERE `+isNamed, o.opts.tenant); err != nil {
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
		case other.path == path, s.wasRead() && other.relative == "" && other.movedTo(path) && !o.opts.Group.claims(other):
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

// reportExistingRows logs what will happen to the rows that a new source already has. If the log has
// events, the messages must neither call the data directory new nor advise deleting it.
func (o *origin) reportExistingRows(b Batch, skipped *Row, used bool) {
	advice := "if this data directory replaces a lost one, stop outlog, delete the directory and start with --from beginning"
	if used {
		advice = "to deliver one of them, insert it again with a new event_id"
	}

	switch {
	case skipped != nil:
		o.opts.Logger.Warn("--from now skips the rows that were already in the table; they are not delivered and not deleted", "through_row", skipped.Number, "advice", advice)
	case len(b.Rows) > 0 && b.Rows[0].Number > 1 && !used: // earlier rows were deleted, probably by outlog
		o.noticeFresh("the data directory is new, but the table was used before: " + afterLoss)
	case len(b.Rows) > 0 && b.Rows[0].Number > 1 && o.opts.tenant == "":
		o.opts.Logger.Warn("the rows that are already in the table will be delivered", "note", "if another data directory has read this file, its events may be sent again with the same ids")
	case len(b.Rows) > 0 && o.opts.tenant == "":
		o.opts.Logger.Info("the rows that are already in the table will be delivered")
	}
}

const afterLoss = "events may be sent again with the same ids, aggregate versions start again at 1, and generated signing secrets are new unless their files were kept"
