package appfile

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	sqlite3 "modernc.org/sqlite/lib"

	"outlog/internal/base/logrow"
	"outlog/internal/base/sqlcode"
	"outlog/internal/run/intake"
	"outlog/outbox"
	"outlog/store"
)

// SharedBySettings is the value of intake.Batch.Shared if Options.Table or Options.Columns is set.
const SharedBySettings = "table or columns is set"

// columnNames lists the columns that an outbox table may have. The first five are required.
var columnNames = []string{"event_id", "aggregate_type", "aggregate_id", "type", "payload",
	"created_at", "headers", "content_type", "schema_version"}

const requiredColumns = 5

// Columns returns the names that Options.Columns accepts as keys.
func Columns() []string { return slices.Clone(columnNames) }

// triggerWorkaround is the fix for a table that cannot be read as it is.
const triggerWorkaround = "leave it as it is, add the table that `outlog init` prints under another name, " +
	"and fill that with a trigger (docs/reference/table.md, \"An existing table\")"

// outboxTable describes how to read an outbox table.
type outboxTable struct {
	quotedName   string
	quotedKey    string // The primary key, whose values are the rows' numbers.
	selectList   string // The expressions to select, in the order that scanRow expects.
	layout       intake.Layout
	sharedReason string // See intake.Batch.Shared.
	hasOwnColumn bool   // See intake.Batch.HasOwnColumn.

	foreignKeys []foreignKey
}

// columnInfo is a row of PRAGMA table_xinfo.
type columnInfo struct {
	name, declaredType string
	defaultSQL         sql.NullString
	primaryKeyIndex    int
}

// inspectTable reads the definition of the outbox table, and works out how to read it. If the table
// is unusable, the *TableError also says whether it has most of the required columns. That tells a
// faulty outbox table from an unrelated table of the same name.
func inspectTable(ctx context.Context, q store.Querier, opts Options) (*outboxTable, error) {
	columns, ddl, err := readTableSchema(ctx, q, opts)
	if err != nil {
		return nil, err
	}

	table, err := newOutboxTable(ctx, q, opts, columns, ddl)
	if tableErr, ok := errors.AsType[*TableError](err); ok {
		missing := slices.DeleteFunc(Columns()[:requiredColumns], func(name string) bool {
			_, ok := findColumn(columns, name)
			return ok
		})
		tableErr.resemblesOutbox = len(missing) <= requiredColumns/2
	}
	return table, err
}

// newOutboxTable works out how to read a table with these columns. It returns a *TableError if
// outlog cannot use the table. It sets sharedReason if the application may use the rows too, for
// example because the table has an extra column.
func newOutboxTable(
	ctx context.Context, q store.Querier, opts Options, columns []columnInfo, ddl string,
) (*outboxTable, error) {
	table := &outboxTable{
		quotedName: sqlcode.QuoteName(opts.tableName()),
		layout:     intake.Layout{Table: opts.tableName(), Columns: map[string]string{}},
	}
	if opts.OtherDir != "" {
		table.sharedReason = "the targets of the data directory " + opts.OtherDir + " need them too"
	} else if opts.Table != "" || len(opts.Columns) > 0 {
		table.sharedReason = SharedBySettings
	}

	const keyAdvice = "outlog needs an INTEGER PRIMARY KEY AUTOINCREMENT: " +
		"if a migration has removed that, put it back; if the table never had one, " + triggerWorkaround
	for _, column := range columns {
		switch {
		case column.primaryKeyIndex > 0 && !strings.EqualFold(column.declaredType, "integer"):
			problem := fmt.Sprintf("has the key %s of type %s, which does not say in what order rows were written",
				column.name, column.declaredType)
			return nil, opts.tableError(problem, keyAdvice)
		case column.primaryKeyIndex > 0:
			table.quotedKey = sqlcode.QuoteName(column.name)
		case !slices.Contains(columnNames, strings.ToLower(column.name)):
			table.sharedReason = cmp.Or(table.sharedReason, "the table has a column of its own, "+column.name)
			if !opts.mapsColumn(column.name) {
				table.hasOwnColumn = true
			}
		}
	}
	if table.quotedKey == "" || !hasAutoincrement(ddl) {
		return nil, opts.tableError("has a key without AUTOINCREMENT, so a number may be given out twice", keyAdvice)
	}

	if err := table.loadForeignKeys(ctx, q); err != nil {
		return nil, err
	}
	if err := table.buildSelectList(ctx, q, opts, columns); err != nil {
		return nil, err
	}

	// Try the query, because a generated column may call a function that only the application has.
	rows, err := q.QueryContext(ctx, `SELECT `+table.selectList+` FROM `+table.quotedName+` LIMIT 0`)
	if primaryCode(err) == sqlite3.SQLITE_ERROR {
		return nil, opts.tableError("has a column that outlog cannot compute ("+err.Error()+")",
			"make it a STORED column, or "+triggerWorkaround)
	}
	if err != nil {
		return nil, err
	}
	return table, rows.Close()
}

// mapsColumn reports whether the setting `columns` reads a column of the table.
func (o Options) mapsColumn(column string) bool {
	for _, name := range o.Columns {
		if strings.EqualFold(name, column) {
			return true
		}
	}
	return false
}

func (o Options) tableError(problem, fix string) error {
	return &TableError{Path: o.Path, Table: o.tableName(), Problem: problem, Fix: fix}
}

// readTableSchema returns the table's columns, generated ones included, and its definition.
func readTableSchema(ctx context.Context, q store.Querier, opts Options) (columns []columnInfo, ddl string, err error) {
	const logQuery = `SELECT EXISTS (SELECT 1 FROM sqlite_schema WHERE type = 'table' AND name = '` + logrow.Table + `')`
	var containsLog bool
	err = q.QueryRowContext(ctx, logQuery).Scan(&containsLog)
	if err != nil {
		return nil, "", fmt.Errorf("read the schema: %w", err)
	}
	if containsLog {
		return nil, "", fmt.Errorf("%w: %s; use `outlog serve --dir` and the other commands on it as it is, "+
			"without `outlog run --db`", ErrContainsLog, opts.Path)
	}

	const tableQuery = `
		SELECT type, coalesce(sql, '')
		FROM sqlite_schema
		WHERE type IN ('table', 'view') AND name = ? COLLATE NOCASE`
	var objectType string
	found, err := store.Found(q.QueryRowContext(ctx, tableQuery, opts.tableName()), &objectType, &ddl)
	switch {
	case err != nil:
		return nil, "", fmt.Errorf("read the schema: %w", err)
	case !found:
		return nil, "", absentErrorf("%s has no table %s; create it with the migration that `outlog init` prints",
			opts.Path, opts.tableName())
	case objectType == "view":
		return nil, "", opts.tableError("is a view", "name the table that it selects from")
	}

	columns, err = store.All(ctx, q, func(rows *sql.Rows, c *columnInfo) error {
		return rows.Scan(&c.name, &c.declaredType, &c.defaultSQL, &c.primaryKeyIndex)
	}, `SELECT name, type, dflt_value, pk FROM pragma_table_xinfo(?)`, opts.tableName())
	if err != nil {
		return nil, "", fmt.Errorf("read the columns of %s: %w", opts.tableName(), err)
	}
	return columns, ddl, nil
}

// smallerLimits has the columns that may not be as large as a whole event, in bytes.
var smallerLimits = map[string]int{
	"aggregate_type": outbox.MaxNameBytes,
	"aggregate_id":   outbox.MaxAggregateIDBytes,
	"type":           outbox.MaxNameBytes,
	"headers":        outbox.MaxHeaderBytes,
}

// buildSelectList builds t.selectList, the SQL that reads a row: the key, one expression for each
// of columnNames, and an oversize report. It records the columns that it uses in t.layout.
//
// A value that is too large for an event is never loaded, and is selected as NULL. The oversize
// report is then a text such as "payload has 9000000 bytes, the limit is 786432", and is NULL otherwise.
func (t *outboxTable) buildSelectList(ctx context.Context, q store.Querier, opts Options, columns []columnInfo) error {
	var encoding string
	if err := q.QueryRowContext(ctx, `PRAGMA encoding`).Scan(&encoding); err != nil {
		return err
	}
	limit := outbox.MaxEventBytes
	if encoding != "UTF-8" {
		limit *= 2 // UTF-16 takes up to twice as many bytes.
	}

	expressions := []string{t.quotedKey}
	oversizeExpr := "CASE"
	for i, name := range columnNames {
		nameInTable := opts.columnName(name)
		if name == "event_id" {
			if err := t.checkEventIDColumn(opts, columns, nameInTable); err != nil {
				return err
			}
		}

		column, found := findColumn(columns, nameInTable)
		text, isConstant := parseConstant(nameInTable)
		isRequired := opts.Columns[name] != "" || i < requiredColumns
		switch {
		case isConstant:
			expressions = append(expressions, "'"+strings.ReplaceAll(text, "'", "''")+"'")
			t.layout.Columns[name] = nameInTable
		case found:
			// CASE also drops the declared type, which would make the driver convert the value.
			quoted := sqlcode.QuoteName(column.name)
			expressions = append(expressions,
				fmt.Sprintf("CASE WHEN octet_length(%[1]s) <= %[2]d THEN %[1]s END", quoted, limit))
			oversizeExpr += fmt.Sprintf(
				" WHEN octet_length(%[1]s) > %[2]d THEN '%[3]s has ' || octet_length(%[1]s) || ' bytes, the limit is %[4]d'",
				quoted, limit, name, cmp.Or(smallerLimits[name], outbox.MaxEventBytes))
			t.layout.Columns[name] = column.name
		case isRequired:
			return opts.tableError("has no column "+nameInTable,
				fmt.Sprintf("under columns:, write %[1]s: COLUMN, or %[1]s: { value: TEXT } for a constant", name))
		default:
			expressions = append(expressions, "NULL")
		}
	}

	t.selectList = strings.Join(append(expressions, oversizeExpr+" END"), ", ")
	return nil
}

// checkEventIDColumn returns a *TableError unless the named column exists, and can give each row
// its own event_id.
func (t *outboxTable) checkEventIDColumn(opts Options, columns []columnInfo, name string) error {
	if _, isConstant := parseConstant(name); isConstant {
		return opts.tableError("cannot have a constant as its event_id",
			"under columns:, name a column, such as the table's key")
	}

	column, found := findColumn(columns, name)
	if !found {
		return opts.tableError("has no column "+name,
			"under columns:, name a column that differs from row to row, such as the table's key: event_id: "+
				strings.Trim(t.quotedKey, "`"))
	}
	if isConstantDefault(column.defaultSQL) {
		return opts.tableError(
			fmt.Sprintf("gives all rows the same identity: the default of column %s is a constant", name),
			"if a schema dump has made the table, drop it and use the migration that `outlog init` prints")
	}
	return nil
}

func findColumn(columns []columnInfo, name string) (columnInfo, bool) {
	for _, c := range columns {
		if strings.EqualFold(c.name, name) {
			return c, true
		}
	}
	return columnInfo{}, false
}

// quotesAndComments matches the parts of SQL in which a word such as AUTOINCREMENT is no keyword.
var quotesAndComments = regexp.MustCompile(`(?s)'[^']*'|"[^"]*"|\x60[^\x60]*\x60|\[[^\]]*\]|--[^\n]*|/\*.*?\*/`)

func hasAutoincrement(ddl string) bool {
	return strings.Contains(strings.ToUpper(quotesAndComments.ReplaceAllString(ddl, " ")), "AUTOINCREMENT")
}

// isConstantDefault reports whether a default gives every row the same id. Some tools dump the text
// of a function as a constant.
func isConstantDefault(defaultSQL sql.NullString) bool {
	hasDefault := defaultSQL.Valid && defaultSQL.String != "''" && !strings.EqualFold(defaultSQL.String, "NULL")
	return hasDefault && !functionCall.MatchString(quotesAndComments.ReplaceAllString(defaultSQL.String, " "))
}

var functionCall = regexp.MustCompile(`\w\s*\(`)
