package store

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"strings"

	sqlite3 "modernc.org/sqlite/lib"

	"outlog/internal/base/sqlcode"
)

// Querier runs queries on a database or in a transaction. When Verify passes a Querier to
// a Check, all queries read from the same snapshot.
type Querier interface {
	QueryContext(ctx context.Context, query string, args ...any) (*sql.Rows, error)
	QueryRowContext(ctx context.Context, query string, args ...any) *sql.Row
}

// Found scans a row, such as the result of QueryRowContext, and reports whether the row
// exists. Unlike Scan, it does not treat sql.ErrNoRows as an error.
func Found(row interface{ Scan(dest ...any) error }, dest ...any) (bool, error) {
	err := row.Scan(dest...)
	if errors.Is(err, sql.ErrNoRows) {
		return false, nil
	}
	return err == nil, err
}

// All runs a query, calls scan for each row, and returns the results in order. It returns
// an empty slice if there are no rows.
func All[T any](ctx context.Context, q Querier, scan func(*sql.Rows, *T) error, query string, args ...any) ([]T, error) {
	rows, err := q.QueryContext(ctx, query, args...)
	if err != nil {
		return nil, err
	}
	defer rows.Close()

	all := []T{}
	for rows.Next() {
		var v T
		if err := scan(rows, &v); err != nil {
			return nil, err
		}
		all = append(all, v)
	}
	return all, rows.Err()
}

// Affected takes the results of ExecContext, and returns the number of rows that the
// statement changed, or its error.
func Affected(r sql.Result, err error) (int64, error) {
	if err != nil {
		return 0, err
	}
	return r.RowsAffected()
}

// Check is a consistency check for DB.Verify and `outlog verify`. Check.Run returns a
// sentence that describes what was checked. It returns an error if it found a problem.
type Check struct {
	Name string
	Run  func(ctx context.Context, q Querier) (detail string, err error)
}

// Result is the outcome of one check.
type Result struct {
	Name   string `json:"name"`
	OK     bool   `json:"ok"`
	Detail string `json:"detail"`
}

// Register adds consistency checks for Verify to run. It must not be called concurrently
// with Verify.
func (db *DB) Register(checks ...Check) { db.checks = append(db.checks, checks...) }

// Verify runs all registered checks on one snapshot, in the order they were
// registered. It returns an error only when it could not run them.
func (db *DB) Verify(ctx context.Context) ([]Result, error) {
	tx, err := db.reader.BeginTx(ctx, nil)
	if err != nil {
		return nil, fmt.Errorf("verify: %w", err)
	}
	defer tx.Rollback()

	results := make([]Result, 0, len(db.checks))
	for _, c := range db.checks {
		r := Result{Name: c.Name, OK: true}
		if r.Detail, err = c.Run(ctx, tx); err != nil {
			if ctx.Err() != nil {
				return nil, ctx.Err()
			}
			r.OK, r.Detail = false, err.Error()
		}
		results = append(results, r)
	}
	return results, nil
}

// integrityCheck is SQLite's own: pages, indexes, constraints.
var integrityCheck = Check{Name: "database integrity", Run: func(ctx context.Context, q Querier) (string, error) {
	err := integrity(ctx, q, "")
	if sqlcode.Of(err)&0xff != sqlite3.SQLITE_ERROR {
		return "integrity_check and foreign_key_check ok", err
	}
	// A collation or function that only the application has: check the other tables.
	tables, err := All(ctx, q, func(r *sql.Rows, name *string) error { return r.Scan(name) }, `SELECT name FROM sqlite_schema WHERE type = 'table' ORDER BY name`)
	if err != nil {
		return "", err
	}
	var unknown []string
	for _, table := range tables {
		switch err := integrity(ctx, q, table); {
		case sqlcode.Of(err)&0xff == sqlite3.SQLITE_ERROR:
			unknown = append(unknown, table)
		case err != nil:
			return "", err
		}
	}
	return "integrity_check and foreign_key_check ok, except for tables that only the application can check: " + strings.Join(unknown, ", "), nil
}}

// integrity checks a table, or all if it is none.
func integrity(ctx context.Context, q Querier, table string) error {
	of, checked := "", "1"
	if table != "" {
		checked = `"` + strings.ReplaceAll(table, `"`, `""`) + `"`
		of = "(" + checked + ")"
	}
	var s string
	if err := q.QueryRowContext(ctx, "PRAGMA main.integrity_check("+checked+")").Scan(&s); err != nil {
		return err
	}
	if s != "ok" {
		return fmt.Errorf("integrity_check: %s", s)
	}
	var child, parent string
	var rowid, fk sql.NullInt64
	violated, err := Found(q.QueryRowContext(ctx, "PRAGMA main.foreign_key_check"+of), &child, &rowid, &parent, &fk)
	if violated {
		err = fmt.Errorf("foreign key of %s row %d to %s is violated", child, rowid.Int64, parent)
	}
	return err
}
