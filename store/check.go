package store

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"strings"

	sqlite3 "modernc.org/sqlite/lib"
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

	results := []T{}
	for rows.Next() {
		var v T
		if err := scan(rows, &v); err != nil {
			return nil, err
		}
		results = append(results, v)
	}
	return results, rows.Err()
}

// scanColumn is the scan function of All for a query with a single column.
func scanColumn[T any](rows *sql.Rows, value *T) error { return rows.Scan(value) }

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
	for _, check := range db.checks {
		result := Result{Name: check.Name, OK: true}
		if result.Detail, err = check.Run(ctx, tx); err != nil {
			if ctx.Err() != nil {
				return nil, ctx.Err()
			}
			result.OK, result.Detail = false, err.Error()
		}
		results = append(results, result)
	}
	return results, nil
}

// integrityCheck runs SQLite's own checks of pages, indexes and constraints.
var integrityCheck = Check{Name: "database integrity", Run: runIntegrityCheck}

func runIntegrityCheck(ctx context.Context, q Querier) (detail string, err error) {
	const passed = "integrity_check and foreign_key_check ok"

	err = checkIntegrity(ctx, q, "")
	if primaryCode(err) != sqlite3.SQLITE_ERROR {
		return passed, err
	}

	// SQLITE_ERROR means that some table uses a collation or function that only the application
	// has. The other tables can still be checked one by one.
	tables, err := All(ctx, q, scanColumn[string], `SELECT name FROM sqlite_schema WHERE type = 'table' ORDER BY name`)
	if err != nil {
		return "", err
	}

	var skipped []string
	for _, table := range tables {
		err := checkIntegrity(ctx, q, table)
		if primaryCode(err) == sqlite3.SQLITE_ERROR {
			skipped = append(skipped, table)
			continue
		}
		if err != nil {
			return "", err
		}
	}
	return passed + ", except for tables that only the application can check: " + strings.Join(skipped, ", "), nil
}

// checkIntegrity returns the first problem that SQLite finds in a table. If table is empty, it
// checks the whole database.
func checkIntegrity(ctx context.Context, q Querier, table string) error {
	integrityQuery := "PRAGMA main.integrity_check(1)" // Stop at the first problem.
	foreignKeyQuery := "PRAGMA main.foreign_key_check"
	if table != "" {
		quotedTable := `"` + strings.ReplaceAll(table, `"`, `""`) + `"`
		integrityQuery = "PRAGMA main.integrity_check(" + quotedTable + ")"
		foreignKeyQuery = "PRAGMA main.foreign_key_check(" + quotedTable + ")"
	}

	var result string
	if err := q.QueryRowContext(ctx, integrityQuery).Scan(&result); err != nil {
		return err
	}
	if result != "ok" {
		return fmt.Errorf("integrity_check: %s", result)
	}

	var child, parent string
	var rowid, keyID sql.NullInt64
	isViolated, err := Found(q.QueryRowContext(ctx, foreignKeyQuery), &child, &rowid, &parent, &keyID)
	if err != nil {
		return err
	}
	if isViolated {
		return fmt.Errorf("foreign key of %s row %d to %s is violated", child, rowid.Int64, parent)
	}
	return nil
}
