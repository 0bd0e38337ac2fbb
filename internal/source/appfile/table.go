package appfile

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	sqlite3 "modernc.org/sqlite/lib"

	"outlog/internal/source/intake"
	"outlog/outbox"
	"outlog/store"
)

// DefaultTable is the default name of the outbox table.
const DefaultTable = "outbox"

// SharedBySettings is the value of intake.Batch.Shared if Options.Table or Options.Columns is set.
const SharedBySettings = "table or columns is set"

// columnNames lists the columns that an outbox table may have. The first five are required.
var columnNames = []string{"event_id", "aggregate_type", "aggregate_id", "type", "payload",
	"created_at", "headers", "content_type", "schema_version"}

const requiredColumns = 5

// Columns returns the names that Options.Columns accepts as keys.
func Columns() []string { return slices.Clone(columnNames) }

// bridge is the fix for a table that cannot be read as it is.
const bridge = "leave it as it is, add the table that `outlog init` prints under another name, " +
	"and fill that with a trigger (docs/reference/table.md, \"An existing table\")"

// outboxTable describes how to read an outbox table.
type table struct {
	name    string
	id      string // The primary key, whose values are the rows' numbers.
	columns string // The expressions to select, in the order that scanRow expects.
	layout  intake.Layout
	shared  string // See intake.Batch.Shared.

	references []reference
}

// columnInfo is a row of PRAGMA table_xinfo.
type column struct {
	name, kind string
	def        sql.NullString
	pk         int
}

// inspectTable reads the definition of the table, and works out how to read it.
func inspectTable(ctx context.Context, q store.Querier, o Options) (*table, error) {
	columns, ddl, err := describe(ctx, q, o)
	if err != nil {
		return nil, err
	}

	t, err := layOut(ctx, q, o, columns, ddl)
	if unfit, ok := errors.AsType[*TableError](err); ok {
		missing := slices.DeleteFunc(Columns()[:requiredColumns], func(name string) bool {
			_, ok := find(columns, name)
			return ok
		})
		unfit.resembles = len(missing) <= requiredColumns/2
	}
	return t, err
}

// newOutboxTable works out how to read a table with these columns. It returns a *TableError if
// outlog cannot use the table.
func layOut(
	ctx context.Context, q store.Querier, o Options, columns []column, ddl string,
) (*table, error) {
	t := &table{
		name:   quote(o.table()),
		layout: intake.Layout{Table: o.table(), Columns: map[string]string{}},
	}
	if o.Table != "" || len(o.Columns) > 0 {
		t.shared = SharedBySettings
	}

	const needsKey = "outlog needs an INTEGER PRIMARY KEY AUTOINCREMENT: " +
		"if a migration has removed that, put it back; if the table never had one, " + bridge
	for _, c := range columns {
		switch {
		case c.pk > 0 && !strings.EqualFold(c.kind, "integer"):
			problem := fmt.Sprintf("has the key %s of type %s, which does not say in what order rows were written",
				c.name, c.kind)
			return nil, o.unfit(problem, needsKey)
		case c.pk > 0:
			t.id = quote(c.name)
		case t.shared == "" && !slices.Contains(columnNames, strings.ToLower(c.name)):
			t.shared = "the table has a column of its own, " + c.name
		}
	}
	if t.id == "" || !hasAutoincrement(ddl) {
		return nil, o.unfit("has a key without AUTOINCREMENT, so a number may be given out twice", needsKey)
	}

	if err := t.findReferences(ctx, q); err != nil {
		return nil, err
	}
	if err := t.selectColumns(ctx, q, o, columns); err != nil {
		return nil, err
	}

	// Try the query, because a generated column may call a function that only the application has.
	rows, err := q.QueryContext(ctx, `SELECT `+t.columns+` FROM `+t.name+` LIMIT 0`)
	if primaryCode(err) == sqlite3.SQLITE_ERROR {
		return nil, o.unfit("has a column that outlog cannot compute ("+err.Error()+")",
			"make it a STORED column, or "+bridge)
	}
	if err != nil {
		return nil, err
	}
	return t, rows.Close()
}

func (o Options) unfit(problem, fix string) error {
	return &TableError{Path: o.Path, Table: o.table(), Problem: problem, Fix: fix}
}

// describe returns the table's columns, generated ones included, and its definition.
func describe(ctx context.Context, q store.Querier, o Options) (columns []column, ddl string, err error) {
	const logQuery = `SELECT EXISTS (SELECT 1 FROM sqlite_schema WHERE type = 'table' AND name = 'outlog_meta')`
	var holdsLog bool
	err = q.QueryRowContext(ctx, logQuery).Scan(&holdsLog)
	if err != nil {
		return nil, "", fmt.Errorf("read the schema: %w", err)
	}
	if holdsLog {
		return nil, "", fmt.Errorf("%w: %s; use `outlog serve --dir` and the other commands on it as it is, "+
			"without `outlog run --db`", ErrHoldsLog, o.Path)
	}

	const tableQuery = `
		SELECT type, coalesce(sql, '')
		FROM sqlite_schema
		WHERE type IN ('table', 'view') AND name = ? COLLATE NOCASE`
	var kind string
	found, err := store.Found(q.QueryRowContext(ctx, tableQuery, o.table()), &kind, &ddl)
	switch {
	case err != nil:
		return nil, "", fmt.Errorf("read the schema: %w", err)
	case !found:
		return nil, "", absent("%s has no table %s; create it with the migration that `outlog init` prints",
			o.Path, o.table())
	case kind == "view":
		return nil, "", o.unfit("is a view", "name the table that it selects from")
	}

	columns, err = store.All(ctx, q, func(rows *sql.Rows, c *column) error {
		return rows.Scan(&c.name, &c.kind, &c.def, &c.pk)
	}, `SELECT name, type, dflt_value, pk FROM pragma_table_xinfo(?)`, o.table())
	if err != nil {
		return nil, "", fmt.Errorf("read the columns of %s: %w", o.table(), err)
	}
	return columns, ddl, nil
}

// buildSelectList sets t.selectList and the columns of t.layout.
//
// A value that is too large for an event is selected as NULL. It is never loaded, because
// octet_length reads only its size. The list's last expression then has its column and its size.
func (t *table) selectColumns(ctx context.Context, q store.Querier, o Options, columns []column) error {
	var encoding string
	if err := q.QueryRowContext(ctx, `PRAGMA encoding`).Scan(&encoding); err != nil {
		return err
	}
	limit := outbox.MaxEventBytes
	if encoding != "UTF-8" {
		limit *= 2 // UTF-16 takes up to twice as many bytes.
	}

	selected := []string{t.id}
	tooLarge := "CASE"
	for i, name := range columnNames {
		own := o.column(name)
		if name == "event_id" {
			if err := t.checkEventIDColumn(o, columns, own); err != nil {
				return err
			}
		}

		c, found := find(columns, own)
		text, isConstant := constant(own)
		isRequired := o.Columns[name] != "" || i < requiredColumns
		switch {
		case isConstant:
			selected = append(selected, "'"+strings.ReplaceAll(text, "'", "''")+"'")
			t.layout.Columns[name] = own
		case found:
			// CASE also drops the declared type, which would make the driver convert the value.
			quoted := quote(c.name)
			selected = append(selected, fmt.Sprintf("CASE WHEN octet_length(%[1]s) <= %[2]d THEN %[1]s END", quoted, limit))
			tooLarge += fmt.Sprintf(" WHEN octet_length(%[1]s) > %[2]d THEN '%[3]s has ' || octet_length(%[1]s)",
				quoted, limit, name)
			t.layout.Columns[name] = c.name
		case isRequired:
			return o.unfit("has no column "+own,
				fmt.Sprintf("under columns:, write %[1]s: COLUMN, or %[1]s: { value: TEXT } for a constant", name))
		default:
			selected = append(selected, "NULL")
		}
	}

	t.columns = strings.Join(append(selected, tooLarge+" END"), ", ")
	return nil
}

// checkEventIDColumn returns a *TableError unless the named column exists, and can give each row
// its own event_id.
func (t *table) checkEventIDColumn(o Options, columns []column, name string) error {
	if _, isConstant := constant(name); isConstant {
		return o.unfit("cannot have a constant as its event_id",
			"under columns:, name a column, such as the table's key")
	}

	c, found := find(columns, name)
	if !found {
		return o.unfit("has no column "+name,
			"under columns:, name a column that differs from row to row, such as the table's key: event_id: "+
				strings.Trim(t.id, `"`))
	}
	if isFixed(c.def) {
		return o.unfit(fmt.Sprintf("gives all rows the same identity: the default of column %s is a constant", name),
			"if a schema dump has made the table, drop it and use the migration that `outlog init` prints")
	}
	return nil
}

func find(columns []column, name string) (column, bool) {
	for _, c := range columns {
		if strings.EqualFold(c.name, name) {
			return c, true
		}
	}
	return column{}, false
}

// quotesAndComments matches the parts of SQL in which a word such as AUTOINCREMENT is no keyword.
var noise = regexp.MustCompile(`(?s)'[^']*'|"[^"]*"|\x60[^\x60]*\x60|\[[^\]]*\]|--[^\n]*|/\*.*?\*/`)

func hasAutoincrement(ddl string) bool {
	return strings.Contains(strings.ToUpper(noise.ReplaceAllString(ddl, " ")), "AUTOINCREMENT")
}

// isFixed reports whether a default gives every row the same id. Some tools dump the text of
// a function as a constant.
func isFixed(def sql.NullString) bool {
	hasDefault := def.Valid && def.String != "''" && !strings.EqualFold(def.String, "NULL")
	return hasDefault && !call.MatchString(noise.ReplaceAllString(def.String, " "))
}

var call = regexp.MustCompile(`\w\s*\(`)

func quote(name string) string { return `"` + strings.ReplaceAll(name, `"`, `""`) + `"` }
