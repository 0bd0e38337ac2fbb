package store

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"strings"

	"outlog/internal/base/integrity"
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
var integrityCheck = Check{Name: "database integrity", Run: func(ctx context.Context, q Querier) (string, error) {
	report, err := checkIntegrity(ctx, q)
	if err != nil {
		return "", err
	}
	if report.Violation != "" {
		return "", errors.New(report.Violation)
	}
	return describeIntegrity(report), nil
}}

// AcceptViolations lets Verify pass although the program's own tables violate a constraint. It passes that finding,
// and the others that mean no damage, to onFindings.
func (db *Engine) AcceptViolations(onFindings func(string)) {
	db.checks[0].Run = func(ctx context.Context, q Querier) (string, error) {
		report, err := checkIntegrity(ctx, q)
		if err != nil {
			return "", err
		}
		onFindings(report.Findings())
		return describeIntegrity(report), nil
	}
}

func checkIntegrity(ctx context.Context, q Querier) (integrity.Report, error) {
	report, err := integrity.Check(ctx, q)
	if integrity.IsDamage(err) {
		return report, fmt.Errorf("integrity_check: %w", err)
	}
	if err != nil {
		return report, err
	}

	err = report.AddForeignKeys(ctx, q)
	return report, err
}

func describeIntegrity(report integrity.Report) string {
	text := "integrity_check and foreign_key_check ok"
	if len(report.Skipped) > 0 {
		text += ", except for tables that only the application can check: " + strings.Join(report.Skipped, ", ")
	}
	if findings := report.Findings(); findings != "" {
		text += ", except for what can depend on the application: " + findings
	}
	return text
}
