// Package integrity runs SQLite's integrity check, and tells damage from the findings that a sound file can have.
//
// An application may replace lower() or NOCASE, or use another version of SQLite, so outlog can compute other index
// entries than it has. A CHECK may depend on the time, and foreign keys may be switched off. None of that is damage.
// A plain index that contradicts its table is, and is often the only sign of a replica that lacks commits.
package integrity

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"regexp"
	"strings"

	sqlite3 "modernc.org/sqlite/lib"

	"outlog/internal/base/sqlcode"
)

// Querier is a database or a transaction.
type Querier interface {
	QueryContext(ctx context.Context, query string, args ...any) (*sql.Rows, error)
}

// Report has what a check has found in the user's tables of a file that is not damaged.
type Report struct {
	// Mismatch is the first finding in a virtual table, or in an index with an expression, a WHERE or a collation.
	Mismatch string
	// Violation is the first violated constraint.
	Violation string
	// Skipped has the tables that need a function or a collation of the application.
	Skipped []string
}

// Findings returns the mismatch and the violation as one text, or "".
func (r Report) Findings() string {
	if r.Mismatch == "" || r.Violation == "" {
		return r.Mismatch + r.Violation
	}
	return r.Mismatch + "; " + r.Violation
}

// Damage is the error for a damaged file. Its text is SQLite's.
type Damage string

func (d Damage) Error() string { return string(d) }

// pagesPrefix begins SQLite's findings about pages, which come before all others.
const pagesPrefix = "*** in database main ***\n"

// These match SQLite's other findings. The group is the name of the index, or of the table and maybe its column.
var (
	indexFinding      = regexp.MustCompile(`(?s)^.*? (?:from|in|of) index (.+)$`)
	keyOrderFinding   = regexp.MustCompile(`(?s)^row not in PRIMARY KEY order for (.+)$`)
	constraintFinding = regexp.MustCompile(`(?s)^(?:CHECK constraint failed|\S+ value) in (.+)$`)
)

// Check checks the pages, the indexes and the constraints of a database, apart from its foreign keys. The error is a
// Damage if pages are damaged, a plain index contradicts its table, or one of outlog's own tables has any finding.
func Check(ctx context.Context, q Querier) (Report, error) { return check(ctx, q, "integrity_check") }

// QuickCheck is like Check, but does not compare the indexes with their tables.
func QuickCheck(ctx context.Context, q Querier) (Report, error) { return check(ctx, q, "quick_check") }

func check(ctx context.Context, q Querier, pragma string) (Report, error) {
	c := &checker{q: q, pragma: pragma}
	isSound := true
	err := forEachFinding(ctx, q, pragma+`(1)`, func(finding string) error { // It stops at the first.
		isSound = false
		return checkPages(finding)
	})
	if err != nil && !NeedsApplication(err) {
		return Report{}, err
	}
	if err == nil && isSound {
		return Report{}, nil
	}

	if c.schema, err = readSchema(ctx, q); err != nil {
		return Report{}, err
	}
	err = forEachFinding(ctx, q, pragma+`(2147483647)`, c.judge) // A harmless finding must hide no other.
	if NeedsApplication(err) {
		err = c.checkEachTable(ctx)
	}
	return c.report, err
}

// NeedsApplication reports whether a query has failed for lack of a collation, a function or a module of the application.
func NeedsApplication(err error) bool {
	code := sqlcode.Of(err)
	return code&0xff == sqlite3.SQLITE_ERROR || code == sqlite3.SQLITE_CORRUPT_VTAB
}

// checker judges the findings of a file that has some.
type checker struct {
	q      Querier
	pragma string
	schema schema
	report Report
}

// checkEachTable checks the tables one by one, because some need the application.
func (c *checker) checkEachTable(ctx context.Context) error {
	for _, table := range c.schema.tables {
		err := forEachFinding(ctx, c.q, c.pragma+`(`+sqlcode.QuoteName(table)+`)`, c.judge)
		if NeedsApplication(err) && !c.schema.isOwn[table] {
			c.report.Skipped = append(c.report.Skipped, table)
			err = c.checkPagesOf(ctx, table)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// checkPagesOf checks a table without its indexes' values, unless even that needs the application.
func (c *checker) checkPagesOf(ctx context.Context, table string) error {
	err := forEachFinding(ctx, c.q, `quick_check(`+sqlcode.QuoteName(table)+`)`, checkPages)
	if NeedsApplication(err) {
		return nil
	}
	return err
}

// judge returns a finding as Damage, or adds it to the report.
func (c *checker) judge(finding string) error {
	if err := checkPages(finding); err != nil {
		return err
	}

	if match := constraintFinding.FindStringSubmatch(finding); match != nil {
		table, _, _ := strings.Cut(match[1], ".")
		if c.schema.isOwn[table] {
			return Damage(finding)
		}
		c.report.Violation = cmp.Or(c.report.Violation, finding)
		return nil
	}

	if match := indexFinding.FindStringSubmatch(finding); match != nil && c.schema.isStrictIndex[match[1]] {
		return Damage(finding)
	}
	if match := keyOrderFinding.FindStringSubmatch(finding); match != nil && c.schema.hasStrictKey[match[1]] {
		return Damage(finding)
	}
	c.report.Mismatch = cmp.Or(c.report.Mismatch, strings.ReplaceAll(finding, "\n", " "))
	return nil
}

// checkPages returns a finding as Damage if it is about pages.
func checkPages(finding string) error {
	rest, isAboutPages := strings.CutPrefix(finding, pagesPrefix)
	if !isAboutPages {
		return nil
	}
	firstLine, _, _ := strings.Cut(rest, "\n")
	return Damage(firstLine)
}

func forEachFinding(ctx context.Context, q Querier, pragma string, visit func(finding string) error) error {
	return forEachRow(ctx, q, `PRAGMA main.`+pragma, func(rows *sql.Rows) error {
		var finding string
		if err := rows.Scan(&finding); err != nil {
			return err
		}
		if finding == "ok" {
			return nil
		}
		return visit(finding)
	})
}

func forEachRow(ctx context.Context, q Querier, query string, visit func(*sql.Rows) error) error {
	rows, err := q.QueryContext(ctx, query)
	if err != nil {
		return err
	}
	defer rows.Close()

	for rows.Next() {
		if err := visit(rows); err != nil {
			return err
		}
	}
	return rows.Err()
}

// IsDamage reports whether an error of this package proves damage.
func IsDamage(err error) bool {
	_, isDamage := errors.AsType[Damage](err)
	return isDamage
}
