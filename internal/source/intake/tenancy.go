package intake

import (
	"context"
	"database/sql"
	"errors"
	"maps"
	"slices"
	"strings"

	"outlog/internal/base/platform"
	"outlog/internal/base/private"
	"outlog/internal/engine/parked"
	"outlog/outbox"
	"outlog/store"
)

// TenantHeader is the header that has the name of an event's tenant.
const TenantHeader = "tenant"

// WithTenant returns the event with the tenant's name in TenantHeader, replacing any value from the
// row, and in front of the aggregate id, unless that is empty. It changes nothing if tenant is "".
func OfTenant(e outbox.Event, tenant string) outbox.Event {
	if tenant == "" {
		return e
	}

	headers := map[string]string{}
	maps.Copy(headers, e.Headers)
	headers[TenantHeader] = tenant
	e.Headers = headers

	if e.AggregateID != "" {
		e.AggregateID = tenant + ":" + e.AggregateID
	}
	return e
}

// tenancy is a source's row in intake_tenants; schema.sql explains each column. It is zero for a listed file.
type tenancy struct {
	tenant       string
	missingSince int64 // When the file was found to be gone, in Unix microseconds, or 0.
	rereadAt     int64 // When the cursor was last rewound, in Unix milliseconds, or 0.
	wasEmpty     bool  // outlog has seen the table before it had rows.
	accepted     bool  // An operator has accepted the copy, and its import has yet to begin.
	copied       evidence
}

func (s *record) readTenancy(ctx context.Context, q store.Querier) error {
	const query = `
		SELECT tenant, missing_since, reread_at, was_empty, accepted, copy_of, copied_row
		FROM intake_tenants
		WHERE source = ?`

	err := q.QueryRowContext(ctx, query, s.id).Scan(&s.tenant, &s.missingSince, &s.rereadAt, &s.wasEmpty,
		&s.accepted, &s.copied.source, &s.copied.row)
	if errors.Is(err, sql.ErrNoRows) {
		return nil
	}
	return err
}

func (s *record) saveTenancy(ctx context.Context, tx *store.Tx) error {
	if s.tenant == "" {
		_, err := tx.ExecContext(ctx, `DELETE FROM intake_tenants WHERE source = ?`, s.id)
		return err
	}

	const insert = `
		INSERT OR REPLACE INTO intake_tenants
			(source, tenant, missing_since, reread_at, was_empty, accepted, copy_of, copied_row)
		VALUES (?, ?, ?, ?, ?, ?, ?, ?)`
	_, err := tx.ExecContext(ctx, insert, s.id, s.tenant, s.missingSince, s.rereadAt, s.wasEmpty,
		s.accepted, s.copied.source, s.copied.row)
	return err
}

// Conditions on intake_sources.
const (
	// isNamed selects the record of the tenant whose name is the argument.
	isNamed = `listed AND id IN (SELECT source FROM intake_tenants WHERE tenant = ?)`
	// whereVacant selects the records that no tenant with an existing file uses.
	isVacant = `NOT (listed AND EXISTS (SELECT 1 FROM intake_tenants WHERE source = id AND missing_since = 0))`
)

// findTenantRecord returns the record of a tenant's file, or the zero record for a new tenant. Unlike
// a listed file, it is never recognised by its rows: no operator has chosen it, so it may be a backup.
func (o *origin) findTenantRecord(ctx context.Context) (record, error) {
	named, err := readRecords(ctx, private.Reader(o.db), isNamed, o.opts.tenant)
	if err != nil {
		return record{}, err
	}
	if len(named) == 0 {
		return o.findRecordByFile(ctx)
	}

	// An accepted copy takes over the record of its original, if the original's file is gone.
	const isOriginal = `id = (SELECT copy_of FROM intake_tenants WHERE source = ? AND accepted)`
	originals, err := o.readVacantRecords(ctx, isOriginal, named[0].id)
	if err != nil {
		return record{}, err
	}
	if len(originals) > 0 {
		return originals[0], nil
	}
	return named[0], nil
}

// findRecordByFile returns the record of a tenant's file that was renamed, or was read under other
// settings. It returns the zero record for an unknown file.
func (o *origin) findRecordByFile(ctx context.Context) (record, error) {
	const isSameFile = `(file = nullif(?, '') OR name = ? AND listed OR relative = ? AND listed)`
	l := locate(o.db, o.source.Name())
	records, err := o.readVacantRecords(ctx, isSameFile, platform.FileID(l.path), l.path, l.relative)
	if err != nil {
		return record{}, err
	}
	if len(records) == 0 {
		return record{}, nil
	}
	return o.unlessMovedAside(ctx, records[0])
}

// readVacantRecords returns the records that meet a condition, and that neither a tenant nor a listed
// file uses.
func (o *origin) readVacantRecords(ctx context.Context, where string, args ...any) ([]record, error) {
	records, err := readRecords(ctx, private.Reader(o.db), isVacant+` AND `+where, args...)
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(records, o.opts.Group.claims), nil
}

// recordAfterRename returns the record for a renamed file, which is usually its previous record. But
// after a rename such as acme to acme.old, the file may only have been moved aside to restore a
// backup. It then gets a new record, and is held as a copy.
func (o *origin) unlessMovedAside(ctx context.Context, s record) (record, error) {
	if err := s.readTenancy(ctx, private.Reader(o.db)); err != nil {
		return record{}, err
	}

	wasRenamed := s.tenant != "" && s.tenant != o.opts.tenant && s.path != o.source.Name()
	wasMovedAside := wasRenamed && strings.Contains(o.opts.tenant, s.tenant)
	if !wasMovedAside {
		return s, nil
	}
	return record{tenancy: tenancy{copied: evidence{source: s.id, row: movedAside}}}, nil
}

// recordSuccession checks whether the source, whose record is found, takes over the name of a removed
// tenant. If so, it records that, so that the two tenants' events are kept apart.
func (o *origin) noteSuccession(ctx context.Context, tx *store.Tx, found record) error {
	alreadyHasName := found.tenant == o.opts.tenant && found.listed
	if o.opts.tenant == "" || alreadyHasName {
		return nil
	}

	const query = `
		SELECT coalesce(max(id), 0)
		FROM intake_tenants CROSS JOIN intake_sources ON id = source
		WHERE tenant = ? AND NOT listed`
	var last int64
	err := tx.QueryRowContext(ctx, query, o.opts.tenant).Scan(&last)
	if err != nil {
		return err
	}
	if last == 0 || last == found.id {
		return nil
	}
	return parked.RecordSuccession(ctx, tx, o.opts.tenant)
}
