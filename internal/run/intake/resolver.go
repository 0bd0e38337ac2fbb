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
	"outlog/internal/engine/timers"
	"outlog/store"
)

// resolver identifies the file behind a source. It finds the file's record (recognise.go,
// tenancy.go), decides where a new source begins (start.go, marks.go), and detects copies
// (copies.go).
type resolver struct {
	dependencies
	record *recordKeeper
	status *statusTracker

	isLogRestored bool // It starts as Options.Restored, and applies only to the first registration.
	wasRead       bool // This run or an earlier run has read the source.
}

// resolution is the result of the first read of a source.
type resolution struct {
	sourceRecord
	firstBatch  Batch
	readErr     error // If it is not nil, firstBatch is invalid.
	isNew       bool  // The source had no starting point before this read.
	lastSkipped *Row  // The last row that Options.From skips, or nil.
}

// resolve works out where the import of a source continues. It reads the first rows, and finds the
// file's stored record. For a new source it decides which existing rows to skip. It does not store
// the record. A failed read is in result.readErr, and need not make resolve fail.
func (r *resolver) resolve(
	ctx context.Context, read func(context.Context, int64) (Batch, error),
) (result resolution, err error) {
	result.firstBatch, result.readErr = read(ctx, minRowNumber)
	if result.sourceRecord, err = r.findRecord(ctx, result.firstBatch, result.readErr == nil); err != nil {
		return result, err
	}
	if err := result.loadTenancy(ctx, r.reader); err != nil {
		return result, err
	}

	r.wasRead = r.wasRead || result.wasRead()
	isPlaceholder := result.awaitedAt != 0 // The record was stored before the file could be read.
	result.isNew = result.id == 0 || isPlaceholder
	if !result.isNew {
		return result, nil
	}

	// Remember since when outlog has waited for the file, so that later rows are not skipped as old.
	if result.readErr != nil {
		shouldAwait := errors.Is(result.readErr, ErrAbsent) || r.opts.From == Now || r.opts.tenant != ""
		if !shouldAwait {
			return result, result.readErr
		}
		result.awaitedAt = cmp.Or(result.awaitedAt, time.Now().UnixMicro())
		return result, nil
	}

	result.lastSkipped, err = r.chooseStart(ctx, result.sourceRecord, result.firstBatch)
	result.awaitedAt = 0
	if errors.Is(err, ErrFrom) { // The table has so many rows that the operator must choose --from.
		return result, errors.Join(err, r.record.markOperatorAsked(ctx))
	}
	return result, err
}

// check is a dry run of register.
func (r *resolver) check(ctx context.Context) error {
	// Follow would subscribe to changes, and ending a subscription takes milliseconds.
	result, err := r.resolve(ctx, r.source.Read)
	return cmp.Or(err, result.readErr)
}

// register finds or creates the source's record, which has its cursor, and stores it. It warns the
// operator if events may be repeated or skipped. Once it has succeeded, --from no longer applies.
//
// If the source cannot be read, register returns that error. It may first store a placeholder
// record that says since when outlog has waited for the file.
func (r *resolver) register(ctx context.Context) error {
	result, err := r.resolve(ctx, r.source.Follow)
	if err != nil {
		return err
	}
	isRegistered := result.id != 0 && result.id == r.record.current().id
	if isRegistered && result.readErr != nil {
		return result.readErr // An earlier call has stored the record, and there is nothing to add.
	}

	logFileID := platform.FileID(r.db.Path())
	isOtherLogFile := result.logFileID != "" && result.logFileID != logFileID
	isLogCopied := !result.isNew && (r.isLogRestored || isOtherLogFile)

	const query = `SELECT EXISTS (SELECT 1 FROM outbox) OR EXISTS (` + timers.AnySQL + `)`
	var logHasEvents bool
	if err := r.reader.QueryRowContext(ctx, query).Scan(&logHasEvents); err != nil {
		return err
	}

	record, err := r.saveRecord(ctx, result.sourceRecord, result.isNew, logFileID, result.lastSkipped)
	if err != nil {
		return err
	}
	r.record.onRegistered(record)
	r.isLogRestored = false

	switch {
	case isLogCopied:
		r.reportNewDataDir("the data directory is a copy or was restored: " +
			"events that were delivered since it was saved may be sent again with the same ids, " +
			"also after later events of their aggregate, and aggregate versions continue from the saved ones")
	case result.isNew && result.readErr == nil:
		r.reportExistingRows(result.firstBatch, result.lastSkipped, logHasEvents)
	}
	return result.readErr
}

// reportNewDataDir reports a new or restored data directory, once for all tenants.
func (r *resolver) reportNewDataDir(text string) {
	if r.opts.tenant == "" || r.opts.Group.shouldReportNewDataDir() {
		r.status.reportNotice(NoticeNewDataDir, text)
	}
}

// saveRecord updates the record that was found for the source with the current paths and settings,
// stores it, and returns it. If --from now skips rows, lastSkipped is the last of them, and the
// cursor starts there.
func (r *resolver) saveRecord(
	ctx context.Context, found sourceRecord, isNew bool, logFileID string, lastSkipped *Row,
) (record sourceRecord, err error) {
	path := r.source.Name()
	updated := found
	updated.path = path
	updated.relativePath = relativeToDataDir(r.db, path)
	updated.logFileID = logFileID
	updated.isActive = true
	updated.fileID = cmp.Or(platform.FileID(path), found.fileID)
	updated.keepsRows = r.opts.forbidsRemoval()
	updated.tenant = r.opts.tenant
	updated.missingSince = 0
	if updated.tenant == "" {
		updated.tenancy = tenancy{}
	}

	// Skip the write for an unchanged record, except for the first source of a run: the transaction
	// also calls recordRelayStarts, which must run at least once.
	isUnchanged := !isNew && reflect.DeepEqual(updated, found)
	if isUnchanged && r.opts.Group.areRelaysRecorded() {
		return found, nil
	}

	err = r.db.Update(ctx, func(tx *store.Tx) (err error) {
		record = updated
		err = errors.Join(r.recordSuccession(ctx, tx, found), r.takeOverPath(ctx, tx, found), recordRelayStarts(ctx, tx))
		if err != nil {
			return err
		}

		if record.label == "" {
			if record.label, err = r.chooseLabel(ctx, tx); err != nil {
				return err
			}
		}

		if lastSkipped != nil {
			record.cursor = max(lastSkipped.Number, 0)
			record.skipThrough = cmp.Or(record.cursor, skipThroughZero) // A plain 0 would skip nothing.
		}
		if err := errors.Join(record.save(ctx, tx), record.saveTenancy(ctx, tx)); err != nil {
			return err
		}
		if lastSkipped == nil {
			return nil
		}

		// Each read compares the row at the cursor with the ledger, so that row needs its entry now.
		// The other skipped rows are added later.
		ref := lastSkipped.Ref()
		row := importedRow{identity: record.identify(lastSkipped, ref.contentHash), ref: ref}
		return errors.Join(record.addToLedger(ctx, tx, row), addToHistory(ctx, tx, row))
	})
	if err != nil {
		return record, fmt.Errorf("store where to begin in %s: %w", path, err)
	}

	r.opts.Group.markRelaysRecorded()
	return record, nil
}

// chooseLabel returns a permanent name for a new source, such as "app.db" or "tenant acme". It is
// hashed into event ids, so no other source may have it. If the short name is taken, the label is
// the full path, and as a last resort the path with a timestamp.
func (r *resolver) chooseLabel(ctx context.Context, tx *store.Tx) (string, error) {
	path := filepath.ToSlash(r.source.Name())
	preferred := r.opts.Group.shortestUniqueSuffix(path)
	if r.opts.tenant != "" {
		preferred = "tenant " + r.opts.tenant
	}

	for _, label := range []string{preferred, path} {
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

// takeOverPath frees the source's current path and tenant name for ownRecord. It deactivates,
// renames or deletes the other records that use them. Held rows refer to their source by path, so
// it also moves this file's held rows to the current path.
func (r *resolver) takeOverPath(ctx context.Context, tx *store.Tx, ownRecord sourceRecord) error {
	const (
		deactivateTenant = `UPDATE intake_sources SET listed = 0 WHERE ` + whereTenantNamed
		hasPath          = `name = ?`
		hasLegacyFormat  = `relative = ''`
	)

	// This may deactivate ownRecord itself, until the caller saves it.
	if _, err := tx.ExecContext(ctx, deactivateTenant, r.opts.tenant); err != nil {
		return err
	}

	path := r.source.Name()
	candidates, err := readRecords(ctx, tx, `id = ? OR `+hasPath+` OR `+hasLegacyFormat, ownRecord.id, path)
	if err != nil {
		return err
	}

	var previousPaths []string
	for _, other := range candidates {
		isFormerFile := other.path == path && other.wasRead()   // Another file used to have this path.
		isPlaceholder := other.path == path && !other.wasRead() // It was stored while the file was missing.

		switch {
		case other.id == ownRecord.id:
			previousPaths = append(previousPaths, other.path)
		case isFormerFile:
			if err := retireRecord(ctx, tx, other); err != nil {
				return err
			}
		case isPlaceholder || (ownRecord.wasRead() && r.isLegacyLeftover(other)):
			// Either is a second record for this same file, so merge it into ownRecord.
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
func (r *resolver) isLegacyLeftover(record sourceRecord) bool {
	return record.relativePath == "" && record.seemsMovedTo(r.source.Name()) && !r.opts.Group.isConfigured(record)
}

// retireRecord frees a path for another file, by renaming and deactivating the record of the file
// that used to be there. The record is never deleted, so that no other file gets its id.
func retireRecord(ctx context.Context, tx *store.Tx, record sourceRecord) error {
	newName := fmt.Sprintf("%s (former file %d)", record.path, record.id)
	if err := moveHeldRows(ctx, tx, record.path, newName); err != nil {
		return err
	}
	_, err := tx.ExecContext(ctx, `UPDATE intake_sources SET name = ?, listed = 0 WHERE id = ?`, newName, record.id)
	return err
}

func moveHeldRows(ctx context.Context, tx *store.Tx, fromPath, toPath string) error {
	_, err := tx.ExecContext(ctx, `UPDATE intake_held SET source = ?1 WHERE source = ?2 AND ?1 <> ?2`, toPath, fromPath)
	return err
}
