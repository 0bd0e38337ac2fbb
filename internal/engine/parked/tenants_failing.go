package parked

import (
	"context"
	"database/sql"
	"strings"
	"time"

	"outlog/store"
)

// FailingTenant is a tenant whose calls have failed since its own last success.
type FailingTenant struct {
	Prefix      string
	Since       time.Time // the first of those failures
	IsOvertaken bool      // A call of another tenant has succeeded since then.
	IsDown      bool      // A handler or a worker has last reported an outage or a rate limit for it.

	// HasRetries is false if all its parked events are dead, or blocked by dead ones. It is not stored.
	HasRetries bool
}

// IsBroken reports whether the tenant's failures are its own, and no sign of a stall: another has succeeded since, or it is
// down and fails alone. notOvertaken counts the consumer's failing tenants that are not overtaken.
func (t FailingTenant) IsBroken(notOvertaken int) bool {
	return t.IsOvertaken || (t.IsDown && notOvertaken == 1)
}

// TenantName returns the name of the tenant with a prefix.
func TenantName(prefix string) string { return strings.TrimSuffix(prefix, ":") }

// selectParkedOfTenant selects the parked events of the failing tenant t. A semicolon follows the colon in ASCII.
const selectParkedOfTenant = `
	SELECT 1 FROM outlog_parked k INDEXED BY outlog_parked_aggregate
	WHERE k.aggregate_id >= t.prefix AND k.aggregate_id < substr(t.prefix, 1, length(t.prefix) - 1) || ';'
		AND k.consumer = t.consumer`

// ReadFailingTenants returns a consumer's failing tenants, beginning with the one that began to fail last. It leaves out
// those without parked events, such as after a discard or a reset.
func ReadFailingTenants(ctx context.Context, reader store.Querier, consumer string) ([]FailingTenant, error) {
	const query = `
		SELECT prefix, failing_since, overtaken, down, EXISTS (` + selectParkedOfTenant + ` AND +k.state NOT IN ('dead', 'blocked'))
		FROM outlog_failing_tenants t
		WHERE consumer = ?1 AND EXISTS (` + selectParkedOfTenant + `) > 0
		ORDER BY failing_since DESC, prefix`

	return store.All(ctx, reader, func(rows *sql.Rows, t *FailingTenant) error {
		return rows.Scan(&t.Prefix, microsScanner{&t.Since}, &t.IsOvertaken, &t.IsDown, &t.HasRetries)
	}, query, consumer)
}

// SaveFailingTenants stores the state of some tenants. One without Since no longer fails.
func (q Queue) SaveFailingTenants(ctx context.Context, tx *store.Tx, tenants []FailingTenant) error {
	const save = `INSERT OR REPLACE INTO outlog_failing_tenants (consumer, prefix, failing_since, overtaken, down) VALUES (?, ?, ?, ?, ?)`
	const remove = `DELETE FROM outlog_failing_tenants WHERE consumer = ? AND prefix = ?`

	for _, t := range tenants {
		var err error
		if t.Since.IsZero() {
			_, err = tx.ExecContext(ctx, remove, q.Consumer, t.Prefix)
		} else {
			_, err = tx.ExecContext(ctx, save, q.Consumer, t.Prefix, t.Since.UnixMicro(), t.IsOvertaken, t.IsDown)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// HasTenants reports whether a consumer had tenants when it last ran.
func HasTenants(ctx context.Context, reader store.Querier, consumer string) (bool, error) {
	return store.Found(reader.QueryRowContext(ctx, `SELECT 1 FROM outlog_consumers WHERE name = ? AND has_tenants`, consumer), new(int))
}

// StoreHasTenants records for reports whether the consumer has tenants. It deletes the rows of the failing tenants that
// ReadFailingTenants leaves out, or all of them if there are no tenants.
func (q Queue) StoreHasTenants(ctx context.Context, db *store.Engine, hasTenants bool) error {
	const save = `UPDATE outlog_consumers SET has_tenants = ?2 WHERE name = ?1 AND has_tenants <> ?2`
	const deleteUnused = `DELETE FROM outlog_failing_tenants AS t WHERE consumer = ?1 AND NOT (?2 AND EXISTS (` + selectParkedOfTenant + `))`

	hadTenants, err := HasTenants(ctx, db.Reader(), q.Consumer)
	if err != nil {
		return err
	}
	if !hadTenants && !hasTenants {
		return nil
	}

	return db.UpdateLazy(ctx, func(tx *store.Tx) error {
		if _, err := tx.ExecContext(ctx, save, q.Consumer, hasTenants); err != nil {
			return err
		}
		_, err := tx.ExecContext(ctx, deleteUnused, q.Consumer, hasTenants)
		return err
	})
}
