package appfile

import (
	"context"
	"database/sql"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"outlog/outbox"
	"outlog/store"
)

// DefaultTable is the default name of the outbox table.
const DefaultTable = "outbox"

// Columns that an outbox table may have. The first five are required.
var columnNames = []string{"event_id", "aggregate_type", "aggregate_id", "type", "payload",
	"created_at", "headers", "content_type", "schema_version"}

const requiredColumns = 5

// Columns returns the names that Options.Columns accepts as keys.
func Columns() []string { return slices.Clone(columnNames) }

// useInit is the fix for a table of the wrong shape.
const useInit = "make it with the migration that `outlog init` prints"

// table is how an outbox table is read.
type table struct {
	name    string // quoted
	id      string // quoted name of the key
	eventID string // quoted
	columns string // what to select, in the order of scanRow
}

// column is one of a table, as SQLite describes it.
type column struct {
	name, kind string
	notNull    bool
	def        sql.NullString
	pk         int
}

// judge inspects the table and works out how to read it.
func judge(ctx context.Context, q store.Querier, o Options) (*table, error) {
	fail := func(problem, fix string) (*table, error) {
		return nil, &TableError{Path: o.Path, Table: o.Table, Problem: problem, Fix: fix}
	}
	var holdsLog bool
	err := q.QueryRowContext(ctx, `SELECT EXISTS (SELECT 1 FROM sqlite_schema WHERE type = 'table' AND name = 'outlog_meta')`).Scan(&holdsLog)
	if err != nil {
		return nil, fmt.Errorf("read the schema of %s: %w", o.Path, err)
	}
	if holdsLog {
		return nil, fmt.Errorf("%w: %s; use `outlog serve --dir` and the other commands on it as it is, without `outlog run --db`", ErrHoldsLog, o.Path)
	}
	var kind, ddl string
	found, err := store.Found(q.QueryRowContext(ctx, `SELECT type, coalesce(sql, '') FROM sqlite_schema WHERE type IN ('table', 'view') AND name = ? COLLATE NOCASE`, o.Table), &kind, &ddl)
	switch {
	case err != nil:
		return nil, fmt.Errorf("read the schema of %s: %w", o.Path, err)
	case !found:
		return nil, absent("%s has no table %s yet; make it with the migration that `outlog init` prints", o.Path, o.Table)
	case kind == "view":
		return fail("is a view", "name the table that it selects from")
	}
	columns, err := store.All(ctx, q, func(rows *sql.Rows, c *column) error {
		return rows.Scan(&c.name, &c.kind, &c.notNull, &c.def, &c.pk)
	}, `SELECT name, type, "notnull", dflt_value, pk FROM pragma_table_info(?)`, o.Table)
	if err != nil {
		return nil, fmt.Errorf("read the columns of %s: %w", o.Table, err)
	}
	t := &table{name: quote(o.Table)}
	for _, c := range columns {
		if c.pk > 0 {
			if !strings.EqualFold(c.kind, "integer") {
				return fail(fmt.Sprintf("has the key %s of type %s, which does not say in what order rows were written", c.name, c.kind), "its key must be INTEGER PRIMARY KEY AUTOINCREMENT: "+useInit)
			}
			t.id = quote(c.name)
		}
	}
	if t.id == "" || !hasAutoincrement(ddl) {
		return fail("has a key without AUTOINCREMENT, so a number may be given out twice", "its key must be INTEGER PRIMARY KEY AUTOINCREMENT: "+useInit)
	}
	var selected []string
	for i, name := range columnNames {
		own := o.column(name)
		c, found := find(columns, own)
		switch {
		case found && name == "event_id" && !c.notNull && !c.def.Valid:
			return fail(fmt.Sprintf("has rows without an identity: column %s has no default", own), "SQLite cannot add one later: "+useInit)
		case found && name == "event_id" && c.def.Valid && !callsFunction(c.def.String):
			return fail(fmt.Sprintf("gives all rows the same identity: the default of column %s is a constant", own), "drop the table if a schema dump has made it, and "+useInit)
		case found && name == "payload": // a value too large for an event is not read into memory
			selected = append(selected, fmt.Sprintf("CASE WHEN length(%[1]s) <= %[2]d THEN %[1]s END, length(%[1]s)", quote(c.name), outbox.MaxEventBytes))
		case found: // + drops the declared type, which would make the driver convert the value
			selected = append(selected, "+"+quote(c.name))
		case o.Columns[name] != "" || i < requiredColumns:
			return fail(fmt.Sprintf("has no column %s", own), fmt.Sprintf("name the one that it has for %s under columns:, or %s", name, useInit))
		default:
			selected = append(selected, "NULL")
		}
		if name == "event_id" {
			t.eventID = quote(c.name)
		}
	}
	t.columns = t.id + ", " + strings.Join(selected, ", ")
	return t, nil
}

func find(columns []column, name string) (column, bool) {
	for _, c := range columns {
		if strings.EqualFold(c.name, name) {
			return c, true
		}
	}
	return column{}, false
}

// quoted text and comments may contain the word AUTOINCREMENT.
var noise = regexp.MustCompile(`(?s)'[^']*'|"[^"]*"|\x60[^\x60]*\x60|\[[^\]]*\]|--[^\n]*|/\*.*?\*/`)

func hasAutoincrement(ddl string) bool {
	return strings.Contains(strings.ToUpper(noise.ReplaceAllString(ddl, " ")), "AUTOINCREMENT")
}

// callsFunction reports whether a default can differ from row to row. Some tools dump the
// text of a function as a constant.
func callsFunction(def string) bool { return call.MatchString(noise.ReplaceAllString(def, " ")) }

var call = regexp.MustCompile(`\w\s*\(`)

func quote(name string) string { return `"` + strings.ReplaceAll(name, `"`, `""`) + `"` }
