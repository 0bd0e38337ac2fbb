package intake

import (
	"context"
	"database/sql"
	"errors"
	"slices"
	"strings"

	"outlog/internal/base/platform"
	"outlog/internal/engine/parked"
	"outlog/internal/engine/timers"
	"outlog/store"
)

// tenancy is a source's row in intake_tenants; schema.sql explains each column. It is zero for a
// listed file.
type tenancy struct {
	tenant       string
	missingSince int64 // When the file was found to be gone, in Unix microseconds, or 0.
	rereadAt     int64 // When the cursor was last rewound, in Unix milliseconds, or 0.
	wasEmpty     bool  // outlog has seen the table before it had rows.
	isAccepted   bool  // An operator has accepted the copy, and its import has yet to begin.
	evidence     copyEvidence
}

// loadTenancy reads the fields that only a tenant's record has: its name, and whether its file is
// missing or a copy. It does nothing for a source that is not a tenant.
func (r *sourceRecord) loadTenancy(ctx context.Context, q store.Querier) error {
	const query = `
		SELECT tenant, missing_since, reread_at, was_empty, accepted, copy_of, copied_row
		FROM intake_tenants
		WHERE source = ?`

	err := q.QueryRowContext(ctx, query, r.id).Scan(&r.tenant, &r.missingSince, &r.rereadAt, &r.wasEmpty,
		&r.isAccepted, &r.evidence.originalID, &r.evidence.fingerprint)
	if errors.Is(err, sql.ErrNoRows) {
		return nil
	}
	return err
}

// saveTenancy stores the fields that only a tenant's record has, or deletes them if the source is
// not a tenant.
func (r *sourceRecord) saveTenancy(ctx context.Context, tx *store.Tx) error {
	if r.tenant == "" {
		_, err := tx.ExecContext(ctx, `DELETE FROM intake_tenants WHERE source = ?`, r.id)
		return err
	}

	const insert = `
		INSERT OR REPLACE INTO intake_tenants
			(source, tenant, missing_since, reread_at, was_empty, accepted, copy_of, copied_row)
		VALUES (?, ?, ?, ?, ?, ?, ?, ?)`
	_, err := tx.ExecContext(ctx, insert, r.id, r.tenant, r.missingSince, r.rereadAt, r.wasEmpty,
		r.isAccepted, r.evidence.originalID, r.evidence.fingerprint)
	return err
}

// Conditions on intake_sources.
const (
	// whereTenantNamed selects the record of the tenant whose name is the argument.
	whereTenantNamed = `listed AND id IN (SELECT source FROM intake_tenants WHERE tenant = ?)`
	// whereVacant selects the records that no tenant with an existing file uses.
	whereVacant = `NOT (listed AND EXISTS (SELECT 1 FROM intake_tenants WHERE source = id AND missing_since = 0))`
)

// findTenantRecord returns the stored record, with the cursor, of a tenant's file. It searches by
// the tenant's name, and then by the file on disk, and returns the zero record for a new tenant. It
// never searches by the file's rows, because the pattern may have matched a backup.
func (r *resolver) findTenantRecord(ctx context.Context) (sourceRecord, error) {
	byName, err := readRecords(ctx, r.reader, whereTenantNamed, r.opts.tenant)
	if err != nil {
		return sourceRecord{}, err
	}
	if len(byName) == 0 {
		return r.findRecordByFile(ctx)
	}

	// If the file is a copy that an operator has accepted, and the original's file is gone, the copy
	// continues with the original's record.
	const isOriginalOfAcceptedCopy = `id = (SELECT copy_of FROM intake_tenants WHERE source = ? AND accepted)`
	unusedOriginals, err := r.readVacantRecords(ctx, isOriginalOfAcceptedCopy, byName[0].id)
	if err != nil {
		return sourceRecord{}, err
	}
	if len(unusedOriginals) > 0 {
		return unusedOriginals[0], nil
	}
	return byName[0], nil
}

// findRecordByFile returns the stored record of a file that was read before under another name. The
// file was renamed, or the settings have changed. It skips records that another file uses, and
// returns the zero record for an unknown file.
func (r *resolver) findRecordByFile(ctx context.Context) (sourceRecord, error) {
	const (
		hasFileID              = `file = nullif(?, '')`      // An unknown id, "", matches nothing.
		isActiveAtAbsolutePath = `(name = ? AND listed)`     // `name` holds the file's path.
		isActiveAtRelativePath = `(relative = ? AND listed)` // This path starts at the data directory.

		isSameFile = `(` + hasFileID + ` OR ` + isActiveAtAbsolutePath + ` OR ` + isActiveAtRelativePath + `)`
	)

	location := locate(r.db, r.source.Name())
	records, err := r.readVacantRecords(ctx, isSameFile, platform.FileID(location.path), location.path, location.relative)
	if err != nil {
		return sourceRecord{}, err
	}
	if len(records) == 0 {
		return sourceRecord{}, nil
	}
	return r.recordAfterRename(ctx, records[0])
}

// readVacantRecords returns the records that meet a condition, and that neither a tenant nor a
// listed file uses.
func (r *resolver) readVacantRecords(ctx context.Context, where string, args ...any) ([]sourceRecord, error) {
	records, err := readRecords(ctx, r.reader, whereVacant+` AND `+where, args...)
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(records, r.opts.Group.isConfigured), nil
}

// recordAfterRename returns the record for a renamed file, which is usually its previous record.
// But after a rename such as acme to acme.old, the file may only have been moved aside to restore a
// backup. It then gets a new record that marks it as a copy, so that it is not imported.
func (r *resolver) recordAfterRename(ctx context.Context, record sourceRecord) (sourceRecord, error) {
	if err := record.loadTenancy(ctx, r.reader); err != nil {
		return sourceRecord{}, err
	}

	oldName, newName := record.tenant, r.opts.tenant
	wasRenamed := oldName != "" && oldName != newName && record.path != r.source.Name()
	wasMovedAside := wasRenamed && strings.Contains(newName, oldName)
	if !wasMovedAside {
		return record, nil
	}
	return sourceRecord{tenancy: tenancy{evidence: copyEvidence{originalID: record.id, fingerprint: movedAside}}}, nil
}

// recordSuccession checks whether the source's tenant has taken the name of a removed tenant. If
// so, it records that, to keep the old and the new tenant's events apart. fileRecord is the stored
// record of the source's file, or the zero record.
func (r *resolver) recordSuccession(ctx context.Context, tx *store.Tx, fileRecord sourceRecord) error {
	alreadyHasName := fileRecord.tenant == r.opts.tenant && fileRecord.isActive
	if r.opts.tenant == "" || alreadyHasName {
		return nil
	}

	// Find the latest removed tenant of this name. It may be this very file, which has come back.
	const query = `
		SELECT coalesce(max(id), 0)
		FROM intake_tenants CROSS JOIN intake_sources ON id = source
		WHERE tenant = ? AND NOT listed`
	var predecessorID int64
	err := tx.QueryRowContext(ctx, query, r.opts.tenant).Scan(&predecessorID)
	if err != nil {
		return err
	}
	if predecessorID == 0 || predecessorID == fileRecord.id {
		return nil
	}
	if err := timers.SetAsideTenant(ctx, tx, r.opts.tenant); err != nil {
		return err
	}
	return parked.RecordSuccession(ctx, tx, r.opts.tenant)
}
