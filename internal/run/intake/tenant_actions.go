package intake

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strconv"
	"time"

	"outlog/internal/base/platform"
	"outlog/internal/engine/parked"
	"outlog/store"
)

// This file has the operators' queries and actions for tenants. An action is only stored here, and
// the running service carries it out at its next scan.

// Tenant is a file that the pattern has matched, as the log knows it.
type Tenant struct {
	Name   string `json:"name"`
	File   string `json:"file"`
	State  State  `json:"state"`  // Following, Waiting, Copy or Missing
	Events int64  `json:"events"` // How many events have been imported.
	// CopyOf is the original's tenant, or "" if the original is a listed file.
	CopyOf       string    `json:"copy_of,omitempty"`
	MissingSince time.Time `json:"missing_since,omitzero"`
	// MovedAside is true if the copy is the original's own file under a new name.
	MovedAside bool `json:"-"`

	id                 int64
	isAccepted         bool
	hasImportedNothing bool
}

// Note explains why the file is not being read. It returns "" for a file that is being read.
func (t Tenant) Note() string {
	switch {
	case t.State == Waiting:
		return "it has no readable outbox table yet"
	case t.State == Missing && HasStrayWAL(t.File):
		return "its file is gone, so its last events may be missing. " + StrayWALWarning
	case t.State == Missing:
		return "its file is gone or no longer matches the pattern; " +
			"the events that were imported are still delivered, but the last ones may be missing"
	case t.State == Copy && t.MovedAside:
		return "it is the file of tenant " + t.CopyOf + " under a longer name, so it is held as a backup"
	case t.State == Copy && t.CopyOf == t.Name:
		return "it has rows of the removed tenant of that name, so it is held: " +
			"it is a copy of that file, or has inherited its -wal"
	case t.State == Copy && t.CopyOf == "":
		return "it has rows of a listed file, so it is held as a copy"
	case t.State == Copy:
		return "it has rows of tenant " + t.CopyOf + ", so it is held as a copy"
	}
	return ""
}

// StrayWALWarning is the warning for HasStrayWAL.
const StrayWALWarning = "Its -wal is still there: move or delete that too, " +
	"or SQLite applies it to the next file of that name"

// HasStrayWAL reports whether a file is gone, but has left commits in its -wal.
func HasStrayWAL(path string) bool {
	wal, err := os.Stat(path + "-wal")
	if err != nil {
		return false
	}
	return wal.Size() > 0 && !platform.Exists(path)
}

// isGone reports whether the file is certain to be missing, even if no scan has found that yet.
func (t Tenant) isGone() bool {
	_, err := os.Stat(t.File)
	return t.State == Missing || errors.Is(err, fs.ErrNotExist)
}

// ListTenants returns the tenants in the order of their names. It returns none for a log without
// their table, such as that of a Go program.
func ListTenants(ctx context.Context, db *store.Engine) ([]Tenant, error) {
	reader := db.Reader()
	hasTable, err := parked.HasTable(ctx, reader, "intake_tenants")
	if err != nil {
		return nil, err
	}
	if !hasTable {
		return nil, nil
	}
	return readTenants(ctx, reader, `true`)
}

// TenantsNeedingOperator returns the tenants that wait for an operator. It requires the intake's tables.
func TenantsNeedingOperator(ctx context.Context, db *store.Engine) ([]Tenant, error) {
	const (
		isMissing        = `missing_since <> 0`
		isUnacceptedCopy = `(copied_row <> 0 AND NOT accepted)`
	)
	return readTenants(ctx, db.Reader(), isMissing+` OR `+isUnacceptedCopy)
}

// readTenants returns the tenants that meet an SQL condition, sorted by name. It leaves out removed
// tenants, for which the column `listed` is false.
func readTenants(ctx context.Context, q store.Querier, where string, args ...any) ([]Tenant, error) {
	// The + keeps SQLite from using the index on tenant for the order.
	query := `
		SELECT id, tenant, name AS path, done AS event_count, accepted,
			number = 0 AND reread_at = 0 AND done + stuck = 0 AS has_imported_nothing,
			missing_since,
			copied_row <> 0 AND NOT accepted AS is_unaccepted_copy,
			awaited_at <> 0 AS waits_for_table,
			coalesce((SELECT o.tenant FROM intake_tenants o WHERE o.source = t.copy_of), '') AS original,
			copied_row = ` + strconv.Itoa(movedAside) + ` AS is_moved_aside
		FROM intake_tenants t CROSS JOIN intake_sources ON id = source
		WHERE listed AND (` + where + `)
		ORDER BY +tenant`

	tenants, err := store.All(ctx, q, scanTenant, query, args...)
	if err != nil {
		return nil, fmt.Errorf("read the list of tenants: %w", err)
	}
	return tenants, nil
}

// scanTenant scans a result of readTenants, and derives the tenant's state.
func scanTenant(rows *sql.Rows, tenant *Tenant) error {
	var missingSince int64
	var isUnacceptedCopy, waitsForTable bool
	var original string
	err := rows.Scan(&tenant.id, &tenant.Name, &tenant.File, &tenant.Events, &tenant.isAccepted,
		&tenant.hasImportedNothing, &missingSince, &isUnacceptedCopy, &waitsForTable, &original, &tenant.MovedAside)
	if err != nil {
		return err
	}

	switch {
	case missingSince != 0:
		tenant.State, tenant.MissingSince = Missing, time.UnixMicro(missingSince).UTC()
	case isUnacceptedCopy:
		tenant.State, tenant.CopyOf = Copy, original
	case waitsForTable:
		tenant.State = Waiting
	default:
		tenant.State = Following
	}
	return nil
}

// markMissing records that the files of some tenants are gone. A tenant that was only ever waiting
// for its table, or held as a copy, is deleted instead.
func markMissing(ctx context.Context, db *store.Engine, names []string) error {
	const update = `UPDATE intake_tenants SET missing_since = ? WHERE source = ?`

	return db.Update(ctx, func(tx *store.Tx) error {
		for _, name := range names {
			found, err := readTenants(ctx, tx, `tenant = ?`, name)
			if err != nil {
				return err
			}

			for _, tenant := range found {
				wasNeverActive := tenant.hasImportedNothing && (tenant.State == Waiting || tenant.State == Copy)
				if wasNeverActive {
					err = deleteRecord(ctx, tx, tenant.id)
				} else {
					_, err = tx.ExecContext(ctx, update, tx.Now().UnixMicro(), tenant.id)
				}
				if err != nil {
					return err
				}
			}
		}
		return nil
	})
}

// RemoveTenants confirms that the files of some tenants are gone for good. Their events stay.
// Another file with such a name is a new tenant. It removes all or none.
func RemoveTenants(ctx context.Context, db *store.Engine, names []string, reason string) error {
	remove := func(tx *store.Tx, t Tenant) error {
		if !t.isGone() {
			return fmt.Errorf("tenant %s still has its file; "+
				"run `outlog tenants close` instead, and then delete it", t.Name)
		}
		return deactivateRecord(ctx, tx, t.id)
	}
	return actOnTenants(ctx, db, names, parked.VerbRemoved, "confirmed that its file is gone", reason, remove)
}

// AcceptTenants allows the import of files that outlog has refused as copies of other files. A copy
// whose original is gone continues at the original's cursor. Any other copy is read from its first
// row. It accepts all tenants or none.
func AcceptTenants(ctx context.Context, db *store.Engine, names []string, reason string) error {
	accept := func(tx *store.Tx, t Tenant) error {
		if t.State != Copy {
			return fmt.Errorf("tenant %s is %s, and not held as a copy", t.Name, t.State)
		}
		_, err := tx.ExecContext(ctx, `UPDATE intake_tenants SET accepted = 1 WHERE source = ?`, t.id)
		return err
	}
	return actOnTenants(ctx, db, names, parked.VerbAccepted, "accepted its file", reason, accept)
}

// actOnTenants calls action for each named tenant in one transaction. For each call, the history of
// operators' actions gets an entry with the verb and the text "tenant NAME: description:
// reason".
func actOnTenants(
	ctx context.Context, db *store.Engine, names []string, verb parked.Verb, description, reason string,
	action func(*store.Tx, Tenant) error,
) error {
	hasTable, err := parked.HasTable(ctx, db.Reader(), "intake_tenants")
	if err != nil {
		return err
	}
	if !hasTable {
		return ErrNoTenant
	}

	uniqueNames := slices.Compact(slices.Sorted(slices.Values(names)))
	return db.Update(ctx, func(tx *store.Tx) error {
		for _, name := range uniqueNames {
			found, err := readTenants(ctx, tx, `tenant = ?`, name)
			if err != nil {
				return err
			}
			if len(found) == 0 {
				return fmt.Errorf("%w: %s; `outlog tenants` lists them", ErrNoTenant, name)
			}

			if err := action(tx, found[0]); err != nil {
				return err
			}
			if err := recordTenantAction(ctx, tx, name, verb, description, reason); err != nil {
				return err
			}
		}
		return nil
	})
}

func recordTenantAction(ctx context.Context, tx *store.Tx, name string, verb parked.Verb, description, reason string) error {
	if reason != "" {
		description += ": " + reason
	}
	_, err := parked.Queue{}.RecordAction(ctx, tx, parked.Action{Verb: verb, Reason: "tenant " + name + ": " + description})
	return err
}
