package capture

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"

	sqlite3 "modernc.org/sqlite/lib"

	"outlog/internal/base/pages"
	"outlog/internal/base/sqlcode"
	"outlog/internal/source/appfile"
	"outlog/internal/source/capturestate"
	"outlog/internal/source/intake"
	"outlog/store"
)

// tableDefinition is a table's entry in sqlite_schema. Most migrations of the table change it.
type tableDefinition struct {
	kind, sql      string // Both are empty if the table does not exist.
	rootPage       int64  // It is 0 for a view or a virtual table.
	uniqueIndexSQL string
}

func readDefinition(ctx context.Context, snap appfile.Snapshot, table string) (tableDefinition, error) {
	found, err := readDefinitions(ctx, snap, `tbl_name = ? COLLATE NOCASE`, table)
	return found[capturestate.FoldName(table)], err
}

// readDefinitions returns those of the tables that meet a condition, by their folded names.
func readDefinitions(ctx context.Context, at appfile.Snapshot, condition string, args ...any) (map[string]tableDefinition, error) {
	found := map[string]tableDefinition{}
	err := at.Scan(ctx, `SELECT type || '', coalesce(sql, '') || '', CAST(coalesce(rootpage, 0) AS INTEGER), coalesce(tbl_name, '') || '' FROM sqlite_schema
		WHERE `+condition+` AND (type IN ('table', 'view') OR sql LIKE 'CREATE UNIQUE INDEX%') ORDER BY name`, args, func(v []driver.Value) bool {
		table := capturestate.FoldName(v[3].(string))
		d := found[table]
		if kind, _ := v[0].(string); kind == "index" {
			d.uniqueIndexSQL += v[1].(string)
		} else {
			d.kind = kind
			d.sql = v[1].(string)
			d.rootPage = v[2].(int64)
		}
		found[table] = d
		return true
	})
	return found, err
}

// tableSchema is how a table is read.
type tableSchema struct {
	capturestate.Layout
	droppedColumns    []string // listed columns that have left the table; the copy keeps their values
	liveColumns       []string // the other captured columns
	uncapturedColumns []string // the columns that are not captured
	lookups           []lookup
	// keyRenames has the new name of each column of the copy's key that a migration has renamed.
	keyRenames map[string]string

	rootPage       uint32
	order          pages.Order
	fallbackReason string       // why the pages are not in that order, or ""
	keyIndex       *tableSchema // see keyShape
	// mayRepeatPositions says that rows can have the same position, because it may contain NULL.
	mayRepeatPositions bool
	storedRowid        string   // a column that is not captured, but is the rowid and so the position; or ""
	unstoredKey        []string // the columns that order the table, but not the copy, because they are not captured

	// The parts of spanClauses. A result has the Columns, then any other values of its position, and
	// if filtered, a last one that is NULL unless the row is captured.
	selectAll, orderBy        string
	orderColumns, orderParams []string // each column of the position, and a parameter with its collation
	orderIndexes              []int    // where the values of the position are
	selectUnfiltered          string   // selectAll without that last value; "" if there is none
	selectByKey               string   // selects the captured row with a key
}

// missingTableError reports that the application's file lacks the table.
type missingTableError struct{ path, table string }

func (e missingTableError) Error() string { return fmt.Sprintf("%s has no table %s", e.path, e.table) }
func (e missingTableError) Unwrap() error { return intake.ErrAbsent }

// tableError returns the error for a table that cannot be captured as specified.
func (r *tableReader) tableError(problem, fix string) error {
	return &appfile.TableError{Path: r.file.Name(), Table: r.Table, Problem: problem, Fix: fix}
}

// loadSchema chooses the table's key, columns and order, and builds its queries. It returns a
// missingTableError or an *appfile.TableError if the table cannot be captured.
func (r *tableReader) loadSchema(ctx context.Context, q store.Querier) (*tableSchema, error) {
	switch def := r.definition; {
	case def.kind == "":
		return nil, missingTableError{r.file.Name(), r.Table}
	case def.kind == "view":
		return nil, r.tableError("is a view, which has no key", "capture the table that it selects from, with the keys where and lookup")
	case def.rootPage == 0:
		return nil, r.tableError("is a virtual table, which only the application can read",
			"capture the table that it is filled from")
	}

	tableColumns, err := store.All(ctx, q, scanText, `SELECT name FROM pragma_table_xinfo(?)`, r.Table)
	if err != nil {
		return nil, err
	}
	keys, err := uniqueKeys(ctx, q, r.Table)
	if err != nil {
		return nil, err
	}

	key, renames, err := r.chooseKey(ctx, q, keys, tableColumns)
	if err != nil {
		return nil, err
	}
	schema, err := r.chooseColumns(key.columns, tableColumns)
	if err != nil {
		return nil, err
	}
	where, err := r.validateWhere(ctx, tableColumns)
	if err != nil {
		return nil, err
	}
	schema.rootPage, schema.keyRenames = uint32(r.definition.rootPage), renames
	if err := q.QueryRowContext(ctx, `PRAGMA encoding`).Scan(&schema.order.Encoding); err != nil {
		return nil, err
	}
	order := schema.chooseOrder(keys, tableColumns)
	schema.buildQueries(r.Table, key, order, where)
	schema.keyIndex = keyIndexSchema(r.Table, keys, key, order, schema.order.Encoding, where)
	// A generated column or a key may need a function or a collation that only the application has.
	for query, arguments := range map[string]int{schema.selectAll + schema.orderBy: 0, schema.selectByKey: schema.KeyCount} {
		if _, err := resultColumns(ctx, q, `EXPLAIN `+query, arguments); sqlcode.Of(err)&0xff == sqlite3.SQLITE_ERROR {
			return nil, r.tableError("needs a function or a collation that only the application has", "remove the generated column from the list, or else the table from capture")
		} else if err != nil {
			return nil, err
		}
	}
	if schema.lookups, err = r.prepareLookups(ctx, q, schema); err != nil {
		return nil, err
	}
	return schema, nil
}

// resultColumns runs a query with NULL for each argument, and returns the names of its columns.
func resultColumns(ctx context.Context, q store.Querier, query string, arguments int) ([]string, error) {
	rows, err := q.QueryContext(ctx, query, make([]any, arguments)...)
	if err != nil {
		return nil, err
	}
	defer rows.Close()
	return rows.Columns()
}

// countUpTo counts a table's rows up to a limit. It avoids indexes, because an index may need a
// collation that only the application has.
func countUpTo(ctx context.Context, q store.Querier, table string, limit int64) (rows int64, err error) {
	err = q.QueryRowContext(ctx, `SELECT count(*) FROM (SELECT 1 FROM `+quoteName(table)+` NOT INDEXED LIMIT ?)`, limit).Scan(&rows)
	return rows, err
}

func scanText(r *sql.Rows, s *string) error { return r.Scan(s) }

// chooseColumns returns a shape with the captured columns. A listed column that the table lacks is
// a mistake, unless the copy has it.
func (r *tableReader) chooseColumns(key, all []string) (*tableSchema, error) {
	schema, wanted := &tableSchema{Layout: capturestate.Layout{Columns: slices.Clone(key), KeyCount: len(key)}, liveColumns: slices.Clone(key)}, r.wantedColumns
	if wanted == nil {
		wanted = all
	} else if r.All {
		wanted = followRenames(wanted, all, r.Renamed)
	}
	for _, name := range wanted {
		if columnIndex(schema.Columns, name) >= 0 {
			continue
		}
		switch i, copied := columnIndex(all, name), columnIndex(r.copyLayout.Columns, name); {
		case i >= 0:
			schema.Columns = append(schema.Columns, all[i])
			schema.liveColumns = append(schema.liveColumns, all[i])
		case copied >= 0:
			schema.Columns = append(schema.Columns, r.copyLayout.Columns[copied])
			schema.droppedColumns = append(schema.droppedColumns, r.copyLayout.Columns[copied])
		default:
			hidden := map[bool]string{true: ", and some that look secret"}[slices.ContainsFunc(all, LooksSecret)]
			return nil, r.tableError("has no column "+name, "its columns are "+strings.Join(slices.DeleteFunc(all, LooksSecret), ", ")+hidden+"; correct its list under capture, state any rename with the key renamed, and restart")
		}
	}
	if !utf8.ValidString(strings.Join(schema.Columns, ",")) {
		return nil, r.tableError("has a column whose name is not UTF-8", "leave that column out")
	}
	schema.uncapturedColumns = slices.DeleteFunc(slices.Clone(all), func(name string) bool { return slices.Contains(schema.Columns, name) })
	return schema, nil
}

// chooseOrder returns the columns that give a row its position: the rowid, or else the table's
// first key. Positions are stored, so if that key has columns that are not captured, it returns a
// unique index on the captured key instead. It notes if the pages have another order.
func (s *tableSchema) chooseOrder(keys []uniqueKey, tableColumns []string) uniqueKey {
	order := keys[0]
	if order.isRowid {
		if !order.isSubsetOf(s.liveColumns) {
			s.storedRowid = order.columns[0]
		}
		return order
	}
	for _, name := range []string{"_rowid_", "rowid", "oid"} {
		if !order.isClustered && columnIndex(tableColumns, name) < 0 {
			return uniqueKey{columns: []string{name}, collations: []string{"BINARY"}}
		}
	}
	switch {
	case !order.isSubsetOf(s.liveColumns):
		s.unstoredKey = slices.DeleteFunc(slices.Clone(order.columns), func(name string) bool { return columnIndex(s.liveColumns, name) >= 0 })
		s.fallbackReason = "it is ordered by columns that are not captured, and outlog does not store those: " + strings.Join(s.unstoredKey, ", ")
		order = keys[slices.IndexFunc(keys, func(k uniqueKey) bool { return k.isSubsetOf(s.Columns[:s.KeyCount]) })]
	case !order.isClustered:
		s.fallbackReason = "its columns hide every name of the rowid"
	}
	s.useIndexOrder(order)
	return order
}

// useIndexOrder makes the positions sort like an index.
func (s *tableSchema) useIndexOrder(index uniqueKey) {
	s.order.Collations = index.collations
	if slices.Contains(index.descending, true) {
		s.order.Descending = index.descending
	}
	s.mayRepeatPositions = !index.isClustered
}

// buildQueries builds the statements. where is a condition in parentheses, or "".
func (s *tableSchema) buildQueries(table string, key, order uniqueKey, where string) {
	var selected, sorted []string
	for _, name := range s.Columns {
		if slices.Contains(s.droppedColumns, name) {
			selected = append(selected, "NULL")
		} else {
			selected = append(selected, "+"+quoteName(name)) // without a declared type, the driver converts no dates
		}
	}
	for i, name := range order.columns {
		if !slices.Contains(selected, "+"+quoteName(name)) {
			selected = append(selected, "+"+quoteName(name))
		}
		collate := " COLLATE " + quoteName(order.collations[i])
		s.orderIndexes = append(s.orderIndexes, slices.Index(selected, "+"+quoteName(name)))
		sorted = append(sorted, quoteName(name)+collate)
		if s.order.Descending != nil && s.order.Descending[i] {
			sorted[i] += " DESC"
		}
		s.orderColumns = append(s.orderColumns, quoteName(name))
		s.orderParams = append(s.orderParams, "?"+collate)
	}
	match := key.matchSQL()
	if where != "" {
		s.selectUnfiltered = `SELECT ` + strings.Join(selected, ", ") + ` FROM ` + quoteName(table)
		selected = append(selected, `CASE WHEN `+where+` THEN 1 END`)
		match = match + ` AND ` + where
	}
	s.selectAll, s.orderBy = `SELECT `+strings.Join(selected, ", ")+` FROM `+quoteName(table), ` ORDER BY `+strings.Join(sorted, ", ")
	s.selectByKey = s.selectAll + ` WHERE ` + match + ` LIMIT 1`
}

// quoteName uses backticks: between double quotes, a column that is gone would be read as a string.
func quoteName(name string) string { return "`" + strings.ReplaceAll(name, "`", "``") + "`" }
