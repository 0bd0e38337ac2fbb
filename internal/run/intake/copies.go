package intake

import (
	"cmp"
	"context"
	"errors"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"outlog/internal/admin/intakestate"
	"outlog/internal/base/platform"
	"outlog/store"
)

// A pattern may also match backups. So whenever a tenant's table is read from its first row, the
// intake checks whether those rows were already imported from another file. If so, the file is held
// as a copy, and none of its rows is imported.

// errCopy ends each step of a tenant whose file is held.
var errCopy = errors.New("the file is a copy of another one")

// copyEvidence says why a file is a copy. The zero value means that it is not a copy.
type copyEvidence struct {
	originalID  int64 // The original's record. It is 0 for a listed file, whose unique keys have no scope.
	fingerprint int64 // The fingerprint of a row that both files have had, or movedAside.
}

func (e copyEvidence) isCopy() bool { return e.fingerprint != 0 }

// movedAside takes the place of a fingerprint if the file is the original itself, after a rename
// such as acme to acme.old.
const movedAside = 2

// fingerprint hashes a row's key, time and content. The result is odd, so it is never 0 or
// movedAside.
func fingerprint(row *Row) int64 {
	return intakestate.Hash64(row.Key, formatMillis(row.CreatedAt), strconv.FormatInt(hashContent(&row.Event), 10)) | 1
}

// findOriginal detects that a tenant's file is a copy, such as a backup, by checking whether its
// first rows were already imported from another file. It returns the evidence for that, or the zero
// value if the file is not a copy.
func (r *sourceRecord) findOriginal(ctx context.Context, q store.Querier, rows []Row) (copyEvidence, error) {
	// Keep an earlier finding if this file is the renamed original, or still has the row that
	// proved it a copy. A new search could fail, because retention may have forgotten the
	// original's rows.
	if r.evidence.fingerprint == movedAside {
		return r.evidence, nil
	}
	for i := range rows {
		if fingerprint(&rows[i]) == r.evidence.fingerprint {
			return r.evidence, nil
		}
	}

	// A shared UUID or ULID proves a copy. Other keys are weak evidence, because tenants often
	// begin with equal rows. Of the rows with such keys, compare only the first that has a creation
	// time and a row number above 1. Compare none if outlog has seen the table empty.
	mayCompareWeakKey := !r.wasEmpty
	for i := range rows {
		row := &rows[i]
		identity := r.identify(row, hashContent(&row.Event))
		if !identity.isGloballyUnique {
			isDistinctive := row.Number > 1 && !row.CreatedAt.IsZero()
			if !mayCompareWeakKey || !isDistinctive {
				continue
			}
			mayCompareWeakKey = false
		}

		originalID, found, err := r.findOtherImporter(ctx, q, identity)
		if err != nil {
			return copyEvidence{}, err
		}
		if found {
			return copyEvidence{originalID: originalID, fingerprint: fingerprint(row)}, nil
		}
	}
	return copyEvidence{}, nil
}

// findOtherImporter reports whether a tenant's row was imported before, but not from this tenant's
// file. scope is then the other source's id, or sharedScope for a file that the settings name.
func (r *sourceRecord) findOtherImporter(
	ctx context.Context, q store.Querier, identity rowIdentity,
) (scope int64, found bool, err error) {
	// If several sources have imported the row, the query prefers this tenant's own entry.
	const query = `
		SELECT scope
		FROM intake_imported
		WHERE key = ? AND content = ? AND (? /* ignoreTime */ OR created_at = ?)
		ORDER BY scope = ? DESC, scope
		LIMIT 1`
	ignoreTime := identity.isGloballyUnique // A UUID or ULID identifies the row without its time.
	result := q.QueryRowContext(ctx, query, identity.key, identity.content, ignoreTime, identity.createdAt, r.id)
	if found, err = store.Found(result, &scope); err != nil {
		return 0, false, err
	}

	isOwnRow := r.id != 0 && scope == r.id

	// The settings may have listed this file before it became a tenant. After a rewind, its own old
	// rows are then found in the shared scope.
	wasRewound := r.rereadAt != 0
	mayBeOwnRow := scope == sharedScope && wasRewound
	return scope, found && !isOwnRow && !mayBeOwnRow, nil
}

// checkNotCopy returns errCopy if a batch shows that a tenant's file is a copy of another file.
//
// For a file's first batch it takes a lock that all tenants share, so that two files with the same
// rows cannot both pass as the original. The caller must call unlock after it has imported the
// batch, and also after an error.
func (r *resolver) checkNotCopy(ctx context.Context, batch Batch) (unlock func(), err error) {
	unlock = func() {}
	if r.record.current().tenant == "" {
		return unlock, nil
	}

	if r.record.cursor() == 0 {
		if len(batch.Rows) > 0 {
			syncAncestors(filepath.Dir(batch.File)) // A new tenant's folder must survive a power cut.
		}
		unlock = r.opts.Group.lockFirstRows()
	}
	return unlock, r.refuseIfCopy(ctx, batch)
}

// syncAncestors syncs the folders above a folder, so that a new tenant's folder survives a power
// cut. It ignores errors, because the application creates nothing in a folder that this user cannot
// read.
func syncAncestors(folder string) {
	for ; folder != filepath.Dir(folder); folder = filepath.Dir(folder) {
		_ = platform.SyncDir(filepath.Dir(folder))
	}
}

// refuseIfCopy keeps a copy of another file, such as a backup, from being imported as a tenant: it
// returns errCopy until an operator accepts the file. It stores its finding, if that has changed.
func (r *resolver) refuseIfCopy(ctx context.Context, batch Batch) (err error) {
	stored := r.record.current()
	updated := stored.tenancy
	updated.evidence = copyEvidence{}
	fileID := platform.FileID(batch.File)

	// Only a file that is read from its first row can be a copy.
	if stored.cursor == 0 {
		// movedAside marks an original that was renamed, as from acme to acme.old. findOriginal
		// always keeps that mark, so clear it first if the path now has another file.
		recordToCheck := *stored
		if fileID != stored.fileID && stored.evidence.fingerprint == movedAside {
			recordToCheck.evidence = copyEvidence{}
		}
		if updated.evidence, err = recordToCheck.findOriginal(ctx, r.reader, batch.Rows); err != nil {
			return err
		}
		updated.wasEmpty = updated.wasEmpty || batch.Last == 0 // Last is the highest row number.
	}

	// An operator's acceptance applies only to the evidence for which it was given.
	updated.isAccepted = updated.isAccepted && updated.evidence == stored.evidence

	isOtherFile := fileID != "" && fileID != stored.fileID
	if updated != stored.tenancy || isOtherFile {
		if err := r.record.setTenancy(ctx, updated, fileID); err != nil {
			return err
		}
	}

	if updated.evidence.isCopy() && !updated.isAccepted {
		return errCopy
	}
	return nil
}

// continuity says how well a tenant's file continues the rows that were imported from it. The
// higher the value, the more likely the file is a copy. The file's id on disk is not enough to
// tell, because cp overwrites a file in place.
type continuity int64

const (
	fileIsEmpty      continuity = iota // Its table is empty.
	fileHasCursorRow                   // It has the last row that was imported.
	fileHasNextRow                     // It is the same file, and continues with the next number.
	fileHasLaterRows                   // It is the same file, and continues after a gap.
	fileWasRewritten                   // It is the same file, but does not continue.
	fileWasReplaced                    // It is not the file that the tenant had before.
	fileIsUnknown                      // It is new, or was held as a copy.
)

// continuityOf rates how well a tenant's file continues the rows that were imported from it. If two
// files have the same rows, this rating decides which is the original. It stores nothing, and
// leaves errors for the import to report.
func (t *Tenants) continuityOf(ctx context.Context, name, path string) continuity {
	in, err := t.newIntake(name, path, "")
	if err != nil {
		return fileIsUnknown
	}
	defer in.Close()

	record, err := in.resolver.findTenantRecord(ctx)
	if err != nil {
		return fileIsUnknown
	}
	if record.id == 0 { // The tenant is new.
		return fileIsUnknown
	}
	if err := record.loadTenancy(ctx, t.reader); err != nil {
		return fileIsUnknown
	}
	if record.evidence.isCopy() {
		return fileIsUnknown
	}

	// Read from the last imported row on, to see whether the file still has that row.
	var firstRowNumber int64 // It stays 0 if no row can be read from the cursor on.
	batch, readErr := in.source.Read(withoutLockWait(ctx), max(record.cursor, 1))
	if readErr == nil {
		if batch.Last == 0 {
			return fileIsEmpty
		}
		if len(batch.Rows) > 0 {
			firstRowNumber = batch.Rows[0].Number
			if isCursorRow, _ := record.isCursorRow(ctx, t.reader, &batch.Rows[0]); isCursorRow {
				return fileHasCursorRow
			}
		}
	}

	// The last imported row was not found, so judge by the file's id and by the row numbers.
	switch {
	case record.fileID != platform.FileID(path):
		return fileWasReplaced
	case firstRowNumber == record.cursor+1 && record.wasRead():
		return fileHasNextRow
	case firstRowNumber > record.cursor, errors.Is(readErr, ErrBusy): // The import will wait for a busy file.
		return fileHasLaterRows
	}
	return fileWasRewritten
}

// sortOriginalsFirst sorts tenant names so that a file comes before its likely copies, because the
// first file to import a row counts as the original. It reports whether any of the files may be a
// copy, because only then does the order matter.
func (t *Tenants) sortOriginalsFirst(ctx context.Context, names []string, files map[string]string) (orderMatters bool) {
	type sortKey struct {
		continuity    continuity // low if the file continues where the tenant's import stopped
		extendedNames int64      // positive for a name such as acme.bak, if acme exists too
		createdAt     int64
	}
	keys := make(map[string]sortKey, len(names))
	for _, name := range names {
		keys[name] = sortKey{
			continuity:    t.continuityOf(ctx, name, files[name]),
			extendedNames: countExtendedNames(name, files),
			createdAt:     platform.BirthTime(files[name]).UnixMicro(),
		}
		if keys[name].continuity > fileHasLaterRows { // The file is rewritten, replaced or unknown.
			orderMatters = true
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
	return orderMatters
}

// countExtendedNames counts how often name extends another tenant's name, as acme.bak and old-acme
// extend acme.
func countExtendedNames(name string, files map[string]string) (count int64) {
	for i, char := range name {
		isSeparator := strings.ContainsRune(".-_ ~", char)
		if isSeparator && (files[name[:i]] != "" || files[name[i+1:]] != "") {
			count++
		}
	}
	return count
}
