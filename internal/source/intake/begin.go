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
	if !f.fresh {
		return f, nil
	}

	if f.unread != nil {
		shouldAwait := errors.Is(f.unread, ErrAbsent) || o.opts.From == Now || o.opts.tenant != ""
		if !shouldAwait {
			return f, f.unread
		}
		f.awaitedAt = cmp.Or(f.awaitedAt, time.Now().UnixMicro())
		return f, nil
	}

	f.skipped, err = o.start(ctx, f.record, f.first)
	f.awaitedAt = 0
	if errors.Is(err, ErrFrom) {
		return f, errors.Join(err, o.noteAsked(ctx))
	}
	return f, err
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
	isRegistered := o.record.id != 0 && o.record.id == f.id
	if isRegistered && f.unread != nil {
		return f.unread
	}

	logFile := platform.FileID(o.db.Path())
	otherLogFile := f.logFile != "" && f.logFile != logFile
	copied := !f.fresh && (o.opts.Restored || otherLogFile)

	const query = `SELECT EXISTS (SELECT 1 FROM outbox)`
	var used bool
	if err := private.Reader(o.db).QueryRowContext(ctx, query).Scan(&used); err != nil {
		return err
	}

	s, err := o.register(ctx, f.record, f.fresh, logFile, f.skipped)
	if err != nil {
		return err
	}
	o.record, o.opts.Restored = s, false

	switch {
	case copied:
		o.noticeFresh("the data directory is a copy or was restored: " +
			"events that were delivered since it was saved may be sent again with the same ids, " +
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
	hasKnownRows, err := o.hasKnownRows(ctx, s, b.Rows)
	if err != nil {
		return nil, err
	}
	if hasKnownRows {
		return nil, nil
	}

	awaitedAt := s.awaitedAt
	if o.opts.Marks != nil && awaitedAt <= 0 && !o.hasWaited() {
		skipped, decided, err := o.startAtMark(ctx)
		if err != nil {
			return nil, err
		}
		if decided {
			return skipped, nil
		}
		if o.opts.From == Now {
			awaitedAt = o.opts.Marks.At.UnixMicro()
		}
	}

	switch {
	case o.opts.From == "" && awaitedAt > 0: // The source has appeared after the first start.
		return nil, nil
	case o.opts.From == "":
		return nil, o.askIfManyRows(b)
	case awaitedAt == asked && o.hasWaited(): // The operator answers only with another start.
		return nil, o.askIfManyRows(b)
	}
	return o.startFromNow(ctx, b, awaitedAt)
}

// startFromNow returns the last row that --from now skips, or nil for none. If awaitedAt is
// positive, "now" is that earlier time, at which the source could not be read.
func (o *origin) startFromNow(ctx context.Context, b Batch, awaitedAt int64) (*Row, error) {
	found, err := o.source.Find(ctx, []int64{b.Last})
	if err != nil {
		return nil, err
	}
	lastRow := found[0]
	if lastRow == nil {
		return nil, fmt.Errorf("%s %w: it has changed meanwhile", o.source.Name(), ErrBusy)
	}
	if awaitedAt <= 0 {
		return lastRow, nil
	}

	// A file that appears late may have rows from before the start, which are skipped, and rows
	// from after the start, which are imported.
	startTime := time.UnixMicro(awaitedAt)
	isOld := func(r *Row) bool {
		return !r.CreatedAt.IsZero() && r.CreatedAt.Before(startTime.Truncate(time.Second))
	}
	allAreOld := b.Modified.Before(startTime.Add(-clockTick)) || isOld(lastRow)
	if allAreOld {
		return lastRow, nil
	}

	// If many rows are in doubt, the operator decides with another start.
	if o.hasWaited() {
		if err := o.askIfManyRows(b); err != nil {
			return nil, err
		}
	}

	var skipped *Row
	for i := 0; i < len(b.Rows) && isOld(&b.Rows[i]); i++ {
		skipped = &b.Rows[i]
	}
	return skipped, nil
}

// hasWaited reports whether this process has already registered the new source while it was unreadable.
func (o *origin) hasWaited() bool { return o.record.id != 0 }

// askIfManyRows returns a *FromError if the table has too many rows to import them without asking.
func (o *origin) askIfManyRows(b Batch) error {
	if !b.IsMany() {
		return nil
	}
	return &FromError{Source: o.source.Name(), Rows: len(b.Rows)}
}

// hasKnownRows reports whether the log has imported some of a new source's rows from another file.
// Such a source is read from its beginning. If a tenant's copy skipped rows, it would get a cursor,
// and would never be recognised as a copy.
func (o *origin) hasKnownRows(ctx context.Context, s record, rows []Row) (bool, error) {
	known, err := o.anyImported(ctx, rows)
	if err != nil {
		return false, err
	}
	if known || o.opts.tenant == "" {
		return known, nil
	}

	s.tenant = o.opts.tenant
	original, err := s.findOriginal(ctx, private.Reader(o.db), rows)
	if err != nil {
		return false, err
	}
	return original.isCopy(), nil
}

// clockTick is how far the time of a file may lag behind the clock.
const clockTick = 20 * time.Millisecond

// operatorAsked is the value of sourceRecord.awaitedAt once the operator has been asked where to begin.
const asked = -1

// anyImported reports whether one of the rows has a globally unique key that the log knows.
func (o *origin) anyImported(ctx context.Context, rows []Row) (known bool, err error) {
	const query = `
		SELECT EXISTS (SELECT 1 FROM intake_imported WHERE key = ? AND scope = 0)
			OR EXISTS (SELECT 1 FROM intake_known WHERE event_id = ?)`

	for _, r := range rows {
		key, global := canonical(r.KeyText)
		if !global {
			continue
		}

		id := idOfKey(r.Key, r.IDTime)
		if err := private.Reader(o.db).QueryRowContext(ctx, query, hash64(key), id[:]).Scan(&known); err != nil {
			return false, err
		}
		if known {
			return true, nil
		}
	}
	return false, nil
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
	placed.keep = o.opts.forbidsRemoval()
	placed.tenant = o.opts.tenant
	placed.missingSince = 0
	if placed.tenant == "" {
		placed.tenancy = tenancy{}
	}

	isUnchanged := !fresh && reflect.DeepEqual(placed, found)
	if isUnchanged && o.opts.Group.relays.Load() {
		return found, nil
	}

	err = o.db.Update(ctx, func(tx *store.Tx) (err error) {
		s = placed
		err = errors.Join(o.noteSuccession(ctx, tx, found), o.displace(ctx, tx, found), noteRelays(ctx, tx))
		if err != nil {
			return err
		}

		if s.label == "" {
			if s.label, err = o.freeLabel(ctx, tx); err != nil {
				return err
			}
		}

		if skipped != nil {
			s.cursor = max(skipped.Number, 0)
			s.skipThrough = cmp.Or(s.cursor, skipThroughZero)
		}
		if err := errors.Join(s.save(ctx, tx), s.saveTenancy(ctx, tx)); err != nil {
			return err
		}
		if skipped == nil {
			return nil
		}

		// The row at the cursor must be in the ledger at once. The first audit adds the other skipped rows.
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
	_, err := tx.ExecContext(ctx, `UPDATE intake_sources SET listed = 0 WHERE `+isNamed, o.opts.tenant)
	if err != nil {
		return err
	}
	candidates, err := readRecords(ctx, tx, `id = ? OR name = ? OR relative = ''`, s.id, path)
	if err != nil {
		return err
	}

	var previousPaths []string
	for _, other := range candidates {
		switch {
		case other.id == s.id:
			previousPaths = append(previousPaths, other.path)
		case other.path == path && other.wasRead():
			if err := retireRecord(ctx, tx, other); err != nil {
				return err
			}
		case other.path == path, s.wasRead() && o.isLegacyLeftover(other):
			// An unread record at this path is the placeholder from when the file was missing.
			previousPaths = append(previousPaths, other.path)
			if err := deleteRecord(ctx, tx, other.id); err != nil {
				return err
			}
		}
	}

	for _, from := range previousPaths {
		if err := moveHeldRows(ctx, tx, from, path); err != nil {
			return err
		}
	}
	return nil
}

// isLegacyLeftover reports whether format 1 left a record behind when the source's file was moved.
func (o *origin) isLegacyLeftover(s record) bool {
	return s.relative == "" && s.movedTo(o.source.Name()) && !o.opts.Group.claims(s)
}

// retireRecord renames and unlists the record of a file whose path now belongs to another file. The
// record is never deleted, so that no other file gets its id.
func retireRecord(ctx context.Context, tx *store.Tx, s record) error {
	newName := fmt.Sprintf("%s (former file %d)", s.path, s.id)
	if err := moveHeldRows(ctx, tx, s.path, newName); err != nil {
		return err
	}
	_, err := tx.ExecContext(ctx, `UPDATE intake_sources SET name = ?, listed = 0 WHERE id = ?`, newName, s.id)
	return err
}

func moveHeldRows(ctx context.Context, tx *store.Tx, fromPath, toPath string) error {
	_, err := tx.ExecContext(ctx, `UPDATE intake_held SET source = ?1 WHERE source = ?2 AND ?1 <> ?2`, toPath, fromPath)
	return err
}

// reportExistingRows logs what will happen to the rows that a new source already has. If the log has
// events, the messages must neither call the data directory new nor advise deleting it.
func (o *origin) reportExistingRows(b Batch, skipped *Row, used bool) {
	if skipped != nil {
		advice := "if this data directory replaces a lost one, " +
			"stop outlog, delete the directory and start with --from beginning"
		if used {
			advice = "to deliver one of them, insert it again with a new event_id"
		}
		o.opts.Logger.Warn("--from now skips the rows that were already in the table; "+
			"they are not delivered and not deleted", "through_row", skipped.Number, "advice", advice)
		return
	}
	if len(b.Rows) == 0 {
		return
	}

	earlierRowsDeleted := b.Rows[0].Number > 1 // outlog has probably deleted them.
	isListedFile := o.opts.tenant == ""
	switch {
	case earlierRowsDeleted && !used:
		o.noticeFresh("the data directory is new, but the table was used before: " + afterLoss)
	case earlierRowsDeleted && isListedFile:
		o.opts.Logger.Warn("the rows that are already in the table will be delivered",
			"note", "if another data directory has read this file, its events may be sent again with the same ids")
	case isListedFile:
		o.opts.Logger.Info("the rows that are already in the table will be delivered")
	}
}

const afterLoss = "events may be sent again with the same ids, aggregate versions start again at 1, " +
	"and generated signing secrets are new unless their files were kept"
