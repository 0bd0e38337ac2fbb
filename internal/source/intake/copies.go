package intake

import (
	"cmp"
	"context"
	"errors"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"outlog/internal/base/platform"
	"outlog/internal/base/private"
	"outlog/store"
)

// A pattern also matches backups. So whenever a tenant's table is read from its first row, its rows are
// compared with those that other files have had. A file with such a row is held, and nothing is imported.

// errCopy ends each step of a tenant whose file is held.
var errCopy = errors.New("the file is a copy of another one")

// evidence says why a file is a copy. The zero value says that it is none.
type evidence struct {
	source int64 // the original's record; 0 for a listed file, whose unique keys have no scope
	row    int64 // fingerprint of a row that both have had
}

// movedAside is evidence.row for the original's own file, under a name that contains the original's. Fingerprints are odd.
const movedAside = 2

func fingerprint(r *Row) int64 {
	return hash64(r.Key, millis(r.CreatedAt), strconv.FormatInt(contentOf(&r.Event), 10)) | 1
}

// findOriginal compares the first rows of a tenant's file with those of other files.
func (s *record) findOriginal(ctx context.Context, q store.Querier, rows []Row) (evidence, error) {
	if s.copied.row == movedAside {
		return s.copied, nil
	}
	for i := range rows { // the original's rows may have been forgotten since
		if fingerprint(&rows[i]) == s.copied.row {
			return s.copied, nil
		}
	}
	// Tenants often begin with equal rows. Without a unique key, only one row is compared: the first
	// with a time and a predecessor. None is if the file was seen to begin empty.
	onlyUnique := s.wasEmpty
	for i := range rows {
		r := &rows[i]
		who := s.identify(r, contentOf(&r.Event))
		if !who.global {
			if onlyUnique || r.Number <= 1 || r.CreatedAt.IsZero() {
				continue
			}
			onlyUnique = true
		}
		var scope int64
		found, err := store.Found(q.QueryRowContext(ctx, `SELECT scope FROM intake_imported WHERE key = ? AND content = ? AND (? OR created_at = ?)
			ORDER BY scope = ? DESC, scope LIMIT 1`, who.key, who.content, who.global, who.time, s.id), &scope)
		if err != nil {
			return evidence{}, err
		}
		own := s.id != 0 && scope == s.id
		ownWhenListed := scope == 0 && s.rereadAt != 0
		if found && !own && !ownWhenListed {
			return evidence{scope, fingerprint(r)}, nil
		}
	}
	return evidence{}, nil
}

// vet returns errCopy if a read shows a tenant's file to be a copy. Call done when the rows are imported.
func (o *origin) vet(ctx context.Context, b Batch) (done func(), err error) {
	done = func() {}
	if o.record.tenant == "" {
		return done, nil
	}
	if o.record.cursor == 0 {
		if len(b.Rows) > 0 {
			syncAbove(filepath.Dir(b.File))
		}
		o.opts.Group.firstRows.Lock() // or two copies could both be found to be the first
		done = o.opts.Group.firstRows.Unlock
	}
	return done, o.holdIfCopy(ctx, b)
}

// syncAbove makes the name of a folder survive a power cut, because a new tenant may have a new folder. It
// leaves out the folders that this user may not read, where the application makes none either.
func syncAbove(folder string) {
	for ; folder != filepath.Dir(folder); folder = filepath.Dir(folder) {
		_ = platform.SyncDir(filepath.Dir(folder))
	}
}

// holdIfCopy stores what a read shows about the origin of a tenant's file. It returns errCopy for a
// copy that no operator has accepted.
func (o *origin) holdIfCopy(ctx context.Context, b Batch) (err error) {
	was := &o.record
	now := was.tenancy
	now.copied = evidence{}
	file := platform.FileID(b.File)
	if was.cursor == 0 {
		known := *was
		if file != was.file && was.copied.row == movedAside { // another file has taken its name
			known.copied = evidence{}
		}
		if now.copied, err = known.findOriginal(ctx, private.Reader(o.db), b.Rows); err != nil {
			return err
		}
		now.wasEmpty = now.wasEmpty || b.Last == 0
	}
	now.accepted = now.accepted && now.copied == was.copied
	if now != was.tenancy || (file != "" && file != was.file) {
		err = o.change(ctx, func(tx *store.Tx, s *record) error {
			s.tenancy, s.file = now, file
			return errors.Join(s.save(ctx, tx), s.saveTenancy(ctx, tx))
		})
	}
	if err != nil {
		return err
	}
	if now.copied.row != 0 && !now.accepted {
		return errCopy
	}
	return err
}

// standing says how likely a file's rows are its tenant's own, from the most likely to the least.
// The file's identity alone does not show that, because cp overwrites a file in place.
type standing int64

const (
	hasNoRow     standing = iota // its table is empty
	hasLastRow                   // it has the last row that was imported
	hasNextRow                   // it is the same file, and continues with the next number
	hasLaterRows                 // it is the same file, and continues after a gap
	rewritten                    // it is the same file, but does not continue
	replaced                     // it is another file than the tenant had
	unknown                      // it is new, or was held as a copy
)

// standingOf compares a tenant's file with its record. It stores nothing, and leaves errors for the import to report.
func (t *Tenants) standingOf(ctx context.Context, name, path string) standing {
	in, err := t.newIntake(name, path, "")
	if err != nil {
		return unknown
	}
	defer in.Close()
	s, err := in.origin.findTenantRecord(ctx)
	if err != nil || s.id == 0 || s.readTenancy(ctx, private.Reader(t.db)) != nil || s.copied.row != 0 {
		return unknown
	}
	b, err := in.source.Read(impatient(ctx), max(s.cursor, 1))
	if err == nil && b.Last == 0 {
		return hasNoRow
	}
	var first int64
	if err == nil && len(b.Rows) > 0 {
		first = b.Rows[0].Number
		if same, _ := s.atCursor(ctx, private.Reader(t.db), &b.Rows[0]); same {
			return hasLastRow
		}
	}
	switch {
	case s.file != platform.FileID(path):
		return replaced
	case first == s.cursor+1 && s.wasRead():
		return hasNextRow
	case first > s.cursor, errors.Is(err, ErrBusy): // the import waits for a busy file
		return hasLaterRows
	}
	return rewritten
}

// sortOriginalsFirst orders tenants so that a file comes before its likely copies: by their standing,
// then those whose names extend fewer other names, then the older files. It reports whether one of them may be
// a copy, so that the order matters.
func (t *Tenants) sortOriginalsFirst(ctx context.Context, names []string, files map[string]string) (matters bool) {
	ranks := make(map[string][]int64, len(names))
	for _, name := range names {
		path := files[name]
		ranks[name] = []int64{int64(t.standingOf(ctx, name, path)), namesWithin(name, files), platform.BirthTime(path).UnixMicro(), int64(len(name))}
	}
	slices.SortFunc(names, func(a, b string) int { return cmp.Or(slices.Compare(ranks[a], ranks[b]), cmp.Compare(a, b)) })
	return len(names) > 0 && standing(ranks[names[len(names)-1]][0]) > hasLaterRows
}

// namesWithin counts the other tenants with whose name this one begins or ends, as acme.bak and old-acme do with acme.
func namesWithin(name string, files map[string]string) (n int64) {
	for i, r := range name {
		if strings.ContainsRune(".-_ ~", r) && (files[name[:i]] != "" || files[name[i+1:]] != "") {
			n++
		}
	}
	return n
}
