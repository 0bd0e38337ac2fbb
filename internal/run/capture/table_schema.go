package capture

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"

	"outlog/internal/admin/capturestate"
	"outlog/internal/base/pages"
	"outlog/internal/base/sqlcode"
	"outlog/internal/run/appfile"
	"outlog/internal/run/intake"
	"outlog/store"
)

// tableDefinition is a table's entry in sqlite_schema. Most migrations of the table change it.
type tableDefinition struct {
	kind, sql      string // Both are empty if the table does not exist.
	rootPage       int64  // 0 for a view or a virtual table
	uniqueIndexSQL string
}

func (d tableDefinition) exists() bool { return d.kind != "" }

// isOrdinaryTable reports whether the table exists, and is neither a view nor a virtual table.
func (d tableDefinition) isOrdinaryTable() bool { return d.rootPage != 0 }

func readDefinition(ctx context.Context, snap appfile.Snapshot, table string) (tableDefinition, error) {
	found, err := readDefinitions(ctx, snap, `tbl_name = ? COLLATE NOCASE`, table)
	return found[capturestate.FoldName(table)], err
}

// readDefinitions reads the CREATE statements of tables and their unique indexes, by which the
// caller detects migrations. condition selects rows of sqlite_schema. The map's keys are the
// tables' names in lower case.
func readDefinitions(
	ctx context.Context, snap appfile.Snapshot, condition string, args ...any,
) (map[string]tableDefinition, error) {
	// The casts and concatenations guarantee the types that the callback asserts.
	query := `
		SELECT type || '', coalesce(sql, '') || '', CAST(coalesce(rootpage, 0) AS INTEGER), coalesce(tbl_name, '') || ''
		FROM sqlite_schema
		WHERE ` + condition + ` AND (type IN ('table', 'view') OR sql LIKE 'CREATE UNIQUE INDEX%')
		ORDER BY name`

	definitions := map[string]tableDefinition{}
	err := snap.Scan(ctx, query, args, func(v []driver.Value) bool {
		kind, _ := v[0].(string)
		statement := v[1].(string)
		table := capturestate.FoldName(v[3].(string))

		def := definitions[table]
		if kind == "index" {
			def.uniqueIndexSQL += statement
		} else {
			def.kind = kind
			def.sql = statement
			def.rootPage = v[2].(int64)
		}
		definitions[table] = def
		return true
	})
	return definitions, err
}

// tableSchema holds what is needed to read a table: its columns, its order and its queries.
type tableSchema struct {
	capturestate.Layout // The captured columns.

	uncapturedColumns []string
	lookups           []lookup

	// keyRenames maps the old name of each renamed key column to its new name.
	keyRenames map[string]string

	rootPage uint32
	order    pages.Order

	// fallbackReason is set if the table's pages are not sorted by order, and says why. Each scan
	// must then read every row.
	fallbackReason string

	// keyIndex is the result of keyIndexSchema, and may be nil.
	keyIndex *tableSchema

	// hasNullableOrder is true if the order's columns may be NULL, so that several rows can have
	// the same position.
	hasNullableOrder bool

	storedRowid string   // See Measurement.Rowid.
	unstoredKey []string // See Measurement.UnstoredKey.

	// selectAll selects Columns, followed by any other columns of the row's position. With
	// Spec.Where it adds a filter column, which is NULL for rows that are not captured.
	selectAll        string
	selectUnfiltered string // selectAll without the filter column, or "" without Spec.Where.
	selectByKey      string

	isInRowidOrder bool // The queries for ranges then need the clauses of pages.SeekFrom.

	orderBy      string
	orderColumns []string // The quoted columns of a row's position.
	orderParams  []string // A parameter with a collation for each of these columns.
	orderIndexes []int    // The index of each of these columns in the result of selectAll.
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
	case !def.exists():
		return nil, missingTableError{r.file.Name(), r.Table}
	case def.kind == "view":
		return nil, r.tableError("is a view, which has no key",
			"capture the table that it selects from, and use `where` and `lookup`")
	case !def.isOrdinaryTable():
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

	schema.rootPage = uint32(r.definition.rootPage)
	schema.keyRenames = renames
	if err := q.QueryRowContext(ctx, `PRAGMA encoding`).Scan(&schema.order.Encoding); err != nil {
		return nil, err
	}
	order := schema.chooseOrder(keys, tableColumns)
	schema.buildQueries(r.Table, key, order, where)
	schema.keyIndex = keyIndexSchema(r.Table, keys, key, order, schema.order.Encoding, where)

	if err := r.checkQueries(ctx, q, schema); err != nil {
		return nil, err
	}
	if schema.lookups, err = r.prepareLookups(ctx, q, schema); err != nil {
		return nil, err
	}
	return schema, nil
}

// checkQueries checks that SQLite can compile the schema's queries. A generated column or a key may
// need a function or a collation that only the application has.
func (r *tableReader) checkQueries(ctx context.Context, q store.Querier, schema *tableSchema) error {
	parameterCounts := map[string]int{
		schema.selectAll + schema.orderBy: 0,
		schema.selectByKey:                schema.KeyCount,
	}

	for query, parameterCount := range parameterCounts {
		_, err := resultColumns(ctx, q, `EXPLAIN `+query, parameterCount)
		if isSQLError(err) {
			return r.tableError("needs a function or a collation that only the application has",
				"remove the generated column from the list, or else the table from capture")
		}
		if err != nil {
			return err
		}
	}
	return nil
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
	query := `SELECT count(*) FROM (SELECT 1 FROM ` + sqlcode.QuoteName(table) + ` NOT INDEXED LIMIT ?)`
	err = q.QueryRowContext(ctx, query, limit).Scan(&rows)
	return rows, err
}

func scanText(r *sql.Rows, s *string) error { return r.Scan(s) }

// chooseColumns returns a new schema with the columns to capture: the key, followed by the columns
// that the settings ask for.
func (r *tableReader) chooseColumns(key, tableColumns []string) (*tableSchema, error) {
	schema := &tableSchema{
		Layout: capturestate.Layout{Columns: slices.Clone(key), KeyCount: len(key)},
	}

	for _, name := range r.configuredColumns(tableColumns) {
		if containsColumn(schema.Columns, name) {
			continue
		}

		tableIndex := columnIndex(tableColumns, name)
		copyIndex := columnIndex(r.copyLayout.Columns, name)
		switch {
		case tableIndex >= 0:
			schema.Columns = append(schema.Columns, tableColumns[tableIndex])
		case copyIndex >= 0: // A receiver that replaces its rows would erase a field that the events lack.
			return nil, r.tableError("has lost the captured column "+name+", so its changes wait", r.droppedAdvice())
		default:
			return nil, r.unknownColumnError(name, tableColumns)
		}
	}
	if !utf8.ValidString(strings.Join(schema.Columns, ",")) {
		return nil, r.tableError("has a column whose name is not UTF-8", "leave that column out")
	}

	schema.uncapturedColumns = slices.DeleteFunc(slices.Clone(tableColumns), func(name string) bool {
		return slices.Contains(schema.Columns, name)
	})
	return schema, nil
}

// configuredColumns returns the names of the columns that the settings ask for. `columns: all`
// stands for the columns that the table had at its first scan, so later additions are not captured.
func (r *tableReader) configuredColumns(tableColumns []string) []string {
	switch {
	case r.wantedColumns == nil: // `columns: all`, before the first scan has stored its list.
		return tableColumns
	case r.All: // `columns: all`, with the stored list.
		return followRenames(r.wantedColumns, tableColumns, r.Renamed)
	default:
		return r.wantedColumns
	}
}

// unknownColumnError reports a listed column that does not exist. The message suggests the table's
// columns, except for columns that look secret.
func (r *tableReader) unknownColumnError(name string, tableColumns []string) error {
	suggestions := strings.Join(slices.DeleteFunc(slices.Clone(tableColumns), LooksSecret), ", ")
	if slices.ContainsFunc(tableColumns, LooksSecret) {
		suggestions += ", and some that look secret"
	}
	return r.tableError("has no column "+name,
		"its columns are "+suggestions+"; correct its list under capture, add any rename to `renamed`, and restart")
}

// chooseOrder returns the columns by which the table is read and its copy is sorted. It prefers the
// order in which SQLite stores the rows: the rowid, or the primary key of a WITHOUT ROWID
// (clustered) table. A changed page then corresponds to one range of rows. With any other order,
// each scan must read every row, and s.fallbackReason says why.
func (s *tableSchema) chooseOrder(keys []uniqueKey, tableColumns []string) uniqueKey {
	order := keys[0] // This is the primary key, if there is one.
	if order.isRowid {
		// The copy stores this column even if it is not captured, which `outlog check` mentions.
		if !order.isSubsetOf(s.Columns) {
			s.storedRowid = order.columns[0]
		}
		s.isInRowidOrder = true
		return order
	}

	// Select the implicit rowid by one of its names that no column shadows.
	if !order.isClustered {
		for _, name := range []string{"_rowid_", "rowid", "oid"} {
			if !containsColumn(tableColumns, name) {
				s.isInRowidOrder = true
				return uniqueKey{columns: []string{name}, collations: []string{"BINARY"}}
			}
		}
	}

	// There is no usable rowid, so the order is that of an index.
	switch {
	case !order.isSubsetOf(s.Columns):
		// The copy stores the values that it is sorted by, and must not store uncaptured columns. Use
		// a unique index on the captured key instead.
		s.unstoredKey = slices.DeleteFunc(slices.Clone(order.columns), func(name string) bool {
			return containsColumn(s.Columns, name)
		})
		s.fallbackReason = "it is ordered by columns that are not captured, and outlog does not store those: " +
			strings.Join(s.unstoredKey, ", ")
		order = keys[slices.IndexFunc(keys, func(k uniqueKey) bool { return k.isSubsetOf(s.Columns[:s.KeyCount]) })]
	case !order.isClustered:
		s.fallbackReason = "its columns hide every name of the rowid"
	}
	s.useIndexOrder(order)
	return order
}

// useIndexOrder makes the copy sort its rows like an index, with its collations and directions.
func (s *tableSchema) useIndexOrder(index uniqueKey) {
	s.order.Collations = index.collations
	if slices.Contains(index.descending, true) {
		s.order.Descending = index.descending
	}
	s.hasNullableOrder = !index.isClustered // A WITHOUT ROWID table's primary key cannot be NULL.
}

// buildQueries builds two queries: one reads all rows sorted by sortKey, and one reads a single row
// by rowKey. Both select the captured columns, then any other columns of sortKey, and then whether
// the row passes filterSQL. filterSQL is the user's `where` in parentheses, or "" for none.
func (s *tableSchema) buildQueries(table string, rowKey, sortKey uniqueKey, filterSQL string) {
	var selected []string
	for _, name := range s.Columns {
		selected = append(selected, rawColumn(name))
	}

	selected = s.addOrderColumns(selected, sortKey)

	fromTable := ` FROM ` + sqlcode.QuoteName(table)
	fromRange := fromTable
	if s.isInRowidOrder {
		fromRange = pages.SeekFrom(sqlcode.QuoteName(table))
		s.orderBy = pages.SeekOrder(s.orderColumns[0])
	}

	// The filter is a result column instead of a WHERE clause, because a scan checks that it gets as
	// many rows as each page holds.
	keyCondition := rowKey.matchSQL()
	if filterSQL != "" {
		s.selectUnfiltered = `SELECT ` + strings.Join(selected, ", ") + fromRange
		selected = append(selected, `CASE WHEN `+filterSQL+` THEN 1 END`)
		keyCondition += ` AND ` + filterSQL
	}
	s.selectAll = `SELECT ` + strings.Join(selected, ", ") + fromRange
	s.selectByKey = `SELECT ` + strings.Join(selected, ", ") + fromTable + ` WHERE ` + keyCondition + ` LIMIT 1`
}

// addOrderColumns appends the columns of sortKey that selectList lacks. It also sets s.orderBy, and
// the SQL fragments from which spanClauses builds range conditions.
func (s *tableSchema) addOrderColumns(selectList []string, sortKey uniqueKey) []string {
	var sortTerms []string
	for i, name := range sortKey.columns {
		if !slices.Contains(selectList, rawColumn(name)) {
			selectList = append(selectList, rawColumn(name))
		}
		collate := " COLLATE " + sqlcode.QuoteName(sortKey.collations[i])
		s.orderIndexes = append(s.orderIndexes, slices.Index(selectList, rawColumn(name)))
		s.orderColumns = append(s.orderColumns, sqlcode.QuoteName(name))
		s.orderParams = append(s.orderParams, "?"+collate)

		term := sqlcode.QuoteName(name) + collate
		if s.order.Descending != nil && s.order.Descending[i] {
			term += " DESC"
		}
		sortTerms = append(sortTerms, term)
	}
	s.orderBy = ` ORDER BY ` + strings.Join(sortTerms, ", ")
	return selectList
}

// rawColumn returns an expression that selects a column's value as it is stored. The unary plus
// hides the declared type, so that the driver does not convert dates.
func rawColumn(name string) string { return "+" + sqlcode.QuoteName(name) }
