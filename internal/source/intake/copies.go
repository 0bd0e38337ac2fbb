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

// A pattern may also match backups. So whenever a tenant's table is read from its first row, the
// intake checks whether those rows were already imported from another file. If so, the file is held
// as a copy, and none of its rows is imported.

// errCopy ends each step of a tenant whose file is held.
var errCopy = errors.New("the file is a copy of another one")

// copyEvidence says why a file is a copy. The zero value means that it is not a copy.
type evidence struct {
	source int64 // The original's record. It is 0 for a listed file, whose unique keys have no scope.
	row    int64 // The fingerprint of a row that both files have had, or movedAside.
}

func (e evidence) isCopy() bool { return e.row != 0 }

// movedAside takes the place of a fingerprint if the file is the original itself, renamed in the
// way of acme to acme.old.
const movedAside = 2

// fingerprint hashes a row's key, time and content. The result is odd, so it is never 0 or movedAside.
func fingerprint(r *Row) int64 {
	return hash64(r.Key, millis(r.CreatedAt), strconv.FormatInt(contentOf(&r.Event), 10)) | 1
}

// findOriginal checks whether the first rows of a tenant's file were imported from another file.
func (s *record) findOriginal(ctx context.Context, q store.Querier, rows []Row) (evidence, error) {
	// If several sources have had the row, the tenant's own scope comes first.
	const query = `
		SELECT scope
		FROM intake_imported
		WHERE key = ? AND content = ? AND (? OR created_at = ?)
		ORDER BY scope = ? DESC, scope
		LIMIT 1`

	// Earlier evidence stays valid, because retention may have forgotten the original's rows since.
	if s.copied.row == movedAside {
		return s.copied, nil
	}
	for i := range rows {
		if fingerprint(&rows[i]) == s.copied.row {
			return s.copied, nil
		}
	}

	// Tenants often begin with equal rows. So of the rows without a globally unique key, only one is
	// compared: the first after row 1 that has a time. If outlog has seen the table empty, no such
	// row is compared.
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
		found, err := store.Found(q.QueryRowContext(ctx, query, who.key, who.content, who.global, who.time, s.id), &scope)
		if err != nil {
			return evidence{}, err
		}
		own := s.id != 0 && scope == s.id
		ownWhenListed := scope == 0 && s.rereadAt != 0 // The file may have been listed before it was a tenant's.
		if found && !own && !ownWhenListed {
			return evidence{source: scope, row: fingerprint(r)}, nil
		}
	}
	return evidence{}, nil
}

// checkNotCopy returns errCopy if a batch shows that a tenant's file is a copy. The caller must call
// unlock after it has imported the batch, and also after an error.
func (o *origin) vet(ctx context.Context, b Batch) (done func(), err error) {
	done = func() {}
	if o.record.tenant == "" {
		return done, nil
	}

	if o.record.cursor == 0 {
		if len(b.Rows) > 0 {
			syncAbove(filepath.Dir(b.File))
		}
		// Without the lock, two files with the same rows could both pass as the original.
		o.opts.Group.firstRows.Lock()
		done = o.opts.Group.firstRows.Unlock
	}
	return done, o.holdIfCopy(ctx, b)
}

// syncAncestors syncs the folders above a folder, so that a new tenant's folder survives a power cut.
// It ignores errors, because the application creates nothing in a folder that this user cannot read.
func syncAbove(folder string) {
	for ; folder != filepath.Dir(folder); folder = filepath.Dir(folder) {
		_ = platform.SyncDir(filepath.Dir(folder))
	}
}

// holdIfCopy decides whether a tenant's file is a copy, and stores the result if it has changed. It
// returns errCopy for a copy that no operator has accepted.
func (o *origin) holdIfCopy(ctx context.Context, b Batch) (err error) {
	was := &o.record
	now := was.tenancy
	now.copied = evidence{}
	file := platform.FileID(b.File)

	// Only a file that is read from its first row can be a copy.
	if was.cursor == 0 {
		known := *was
		if file != was.file && was.copied.row == movedAside { // Another file has taken the name.
			known.copied = evidence{}
		}
		if now.copied, err = known.findOriginal(ctx, private.Reader(o.db), b.Rows); err != nil {
			return err
		}
		now.wasEmpty = now.wasEmpty || b.Last == 0
	}

	// An operator's acceptance applies only to the evidence for which it was given.
	now.accepted = now.accepted && now.copied == was.copied

	isOtherFile := file != "" && file != was.file
	if now != was.tenancy || isOtherFile {
		err := o.change(ctx, func(tx *store.Tx, s *record) error {
			s.tenancy, s.file = now, file
			return errors.Join(s.save(ctx, tx), s.saveTenancy(ctx, tx))
		})
		if err != nil {
			return err
		}
	}

	if now.copied.isCopy() && !now.accepted {
		return errCopy
	}
	return nil
}

// continuity says how well a tenant's file continues the rows that were imported from it. The higher
// the value, the more likely the file is a copy. The file's id on disk is not enough to tell,
// because cp overwrites a file in place.
type standing int64

const (
	hasNoRow     standing = iota // Its table is empty.
	hasLastRow                   // It has the last row that was imported.
	hasNextRow                   // It is the same file, and continues with the next number.
	hasLaterRows                 // It is the same file, and continues after a gap.
	rewritten                    // It is the same file, but does not continue.
	replaced                     // It is not the file that the tenant had before.
	unknown                      // It is new, or was held as a copy.
)

// continuityOf compares a tenant's file with its record. It stores nothing, and leaves errors for
// the import to report.
func (t *Tenants) standingOf(ctx context.Context, name, path string) standing {
	in, err := t.newIntake(name, path, "")
	if err != nil {
		return unknown
	}
	defer in.Close()

	s, err := in.origin.findTenantRecord(ctx)
	if err != nil {
		return unknown
	}
	if s.id == 0 {
		return unknown
	}
	if err := s.readTenancy(ctx, private.Reader(t.db)); err != nil {
		return unknown
	}
	if s.copied.isCopy() {
		return unknown
	}

	var first int64 // It stays 0 if no row can be read from the cursor on.
	b, readErr := in.source.Read(impatient(ctx), max(s.cursor, 1))
	if readErr == nil {
		if b.Last == 0 {
			return hasNoRow
		}
		if len(b.Rows) > 0 {
			first = b.Rows[0].Number
			if isCursorRow, _ := s.atCursor(ctx, private.Reader(t.db), &b.Rows[0]); isCursorRow {
				return hasLastRow
			}
		}
	}

	switch {
	case s.file != platform.FileID(path):
		return replaced
	case first == s.cursor+1 && s.wasRead():
		return hasNextRow
	case first > s.cursor, errors.Is(readErr, ErrBusy): // The import will wait for a busy file.
		return hasLaterRows
	}
	return rewritten
}

// sortOriginalsFirst sorts names so that a file comes before its likely copies. It reports whether
// any of the files may be a copy, because only then does the order matter.
func (t *Tenants) sortOriginalsFirst(ctx context.Context, names []string, files map[string]string) (matters bool) {
	type sortKey struct {
		continuity    standing
		extendedNames int64
		createdAt     int64
	}
	keys := make(map[string]sortKey, len(names))
	for _, name := range names {
		keys[name] = sortKey{
			continuity:    t.standingOf(ctx, name, files[name]),
			extendedNames: namesWithin(name, files),
			createdAt:     platform.BirthTime(files[name]).UnixMicro(),
		}
		if keys[name].continuity > hasLaterRows {
			matters = true
		}
	}

	slices.SortFunc(names, func(a, b string) int {
		keyA, keyB := keys[a], keys[b]
		return cmp.Or(
			cmp.Compare(keyA.continuity, keyB.continuity),
			cmp.Compare(keyA.extendedNames, keyB.extendedNames),
			cmp.Compare(keyA.createdAt, keyB.createdAt),
			cmp.Compare(len(a), len(b)),
			cmp.Compare(a, b),
		)
	})
	return matters
}

// countExtendedNames counts how often name extends another tenant's name, as acme.bak and old-acme
// extend acme.
func namesWithin(name string, files map[string]string) (n int64) {
	for i, char := range name {
		isSeparator := strings.ContainsRune(".-_ ~", char)
		if isSeparator && (files[name[:i]] != "" || files[name[i+1:]] != "") {
			n++
		}
	}
	return n
}
