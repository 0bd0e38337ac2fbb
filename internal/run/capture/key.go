package capture

import (
	"context"
	"database/sql"
	"slices"
	"strings"

	"outlog/internal/admin/capturestate"
	"outlog/internal/base/sqlcode"
	"outlog/store"
)

// This file decides which columns identify a row.

// uniqueKey is a set of columns that SQLite keeps unique.
type uniqueKey struct {
	columns, collations []string
	isPrimary           bool
	isRowid             bool   // The key is an INTEGER PRIMARY KEY.
	isClustered         bool   // The key is the primary key of a WITHOUT ROWID table.
	descending          []bool // The direction of each column, if the key has an index.
}

// indexColumn is one column of a unique index, as PRAGMA index_xinfo describes it.
type indexColumn struct {
	index        string
	name         string
	collation    string
	columnID     int // The column's number in the table, or one of the constants below.
	isPrimary    bool
	isKey        bool // false for the auxiliary columns that follow the key
	isDescending bool
}

const (
	rowidColumnID      = -1
	expressionColumnID = -2
)

// readIndexColumns returns the columns of a table's unique indexes, grouped by index. The primary
// key comes first, and partial indexes are left out.
func readIndexColumns(ctx context.Context, q store.Querier, table string) ([]indexColumn, error) {
	scanColumn := func(rows *sql.Rows, c *indexColumn) error {
		return rows.Scan(&c.index, &c.name, &c.collation, &c.columnID, &c.isPrimary, &c.isKey, &c.isDescending)
	}
	return store.All(ctx, q, scanColumn, `
		SELECT l.name, coalesce(x.name, ''), x.coll, x.cid, l.origin = 'pk', x.key, x.desc
		FROM pragma_index_list(?) l, pragma_index_xinfo(l.name) x
		WHERE l."unique" AND NOT l.partial
		ORDER BY l.origin <> 'pk', l.name, x.seqno`,
		table)
}

// uniqueKeys returns a table's primary key, followed by its unique indexes. It leaves out partial
// indexes and indexes on expressions, and returns each set of columns only once.
func uniqueKeys(ctx context.Context, q store.Querier, table string) (keys []uniqueKey, err error) {
	columns, err := readIndexColumns(ctx, q, table)
	if err != nil {
		return nil, err
	}

	// An INTEGER PRIMARY KEY has no index, so it needs a query of its own.
	hasPrimaryIndex := len(columns) > 0 && columns[0].isPrimary
	if !hasPrimaryIndex {
		names, err := store.All(ctx, q, scanText, `SELECT name FROM pragma_table_xinfo(?) WHERE pk > 0`, table)
		if err != nil {
			return nil, err
		}
		if len(names) > 0 {
			keys = append(keys, uniqueKey{
				columns:    names,
				collations: []string{"BINARY"},
				isPrimary:  true,
				isRowid:    true,
			})
		}
	}

	// Each iteration consumes the columns of one index.
	for len(columns) > 0 {
		columnCount := 1
		for columnCount < len(columns) && columns[columnCount].index == columns[0].index {
			columnCount++
		}
		key, hasExpression := keyOfIndex(columns[:columnCount])
		columns = columns[columnCount:]

		isDuplicate := slices.ContainsFunc(keys, func(other uniqueKey) bool { return other.hasExactly(key.columns) })
		if !hasExpression && !isDuplicate {
			keys = append(keys, key)
		}
	}
	return keys, nil
}

// keyOfIndex builds the key that a unique index enforces, from all columns of that index. It also
// reports whether one of them is an expression.
func keyOfIndex(columns []indexColumn) (key uniqueKey, hasExpression bool) {
	hasRowid := false
	for _, column := range columns {
		switch column.columnID {
		case expressionColumnID:
			hasExpression = true
		case rowidColumnID:
			hasRowid = true
		}
		if column.isKey {
			key.columns = append(key.columns, column.name)
			key.collations = append(key.collations, column.collation)
			key.descending = append(key.descending, column.isDescending)
		}
	}

	// A WITHOUT ROWID table is stored in its primary key's index, which has no rowid to point to.
	key.isPrimary = columns[0].isPrimary
	key.isClustered = key.isPrimary && !hasRowid
	return key, hasExpression
}

// isSubsetOf reports whether columns contains every column of the key.
func (k uniqueKey) isSubsetOf(columns []string) bool {
	return containsAllColumns(columns, k.columns)
}

// hasExactly reports whether the key consists of the given columns, in any order.
func (k uniqueKey) hasExactly(columns []string) bool {
	return len(k.columns) == len(columns) && k.isSubsetOf(columns)
}

// matchSQL returns a condition that selects a row by this key. It has one parameter per column.
func (k uniqueKey) matchSQL() string {
	var terms []string
	for i, name := range k.columns {
		terms = append(terms, sqlcode.QuoteName(name)+" IS ? COLLATE "+sqlcode.QuoteName(k.collations[i]))
	}
	return strings.Join(terms, " AND ")
}

// chooseKey picks the columns that identify a row, and so form its aggregate id. keys are the
// table's unique indexes, with the primary key first. If a migration has renamed the key columns
// that the copy uses, it also returns their new names.
//
// The setting `key` decides if it is set. Otherwise an existing copy keeps its key, because another
// key could contain a secret column that the settings do not list.
func (r *tableReader) chooseKey(
	ctx context.Context, q store.Querier, keys []uniqueKey, tableColumns []string,
) (key uniqueKey, renames map[string]string, err error) {
	keyError := func(problem string) error { return r.tableError(problem, keyAdvice(keys)) }

	if r.Key != nil {
		key, problem := keyForColumns(r.Key, keys, tableColumns)
		if problem != "" {
			return key, nil, keyError(problem)
		}
		renames, err = r.detectKeyRenames(ctx, q, key, tableColumns)
		return key, renames, err
	}
	if len(keys) == 0 {
		return key, nil, keyError("has no primary key and no unique index, so its rows cannot be told apart")
	}

	// Without a copy, use the primary key or the only unique index.
	copyKey := r.copyLayout.CurrentNames()[:r.copyLayout.KeyCount]
	if len(copyKey) == 0 {
		if keys[0].isPrimary || len(keys) == 1 {
			return keys[0], nil, nil
		}
		return key, nil, keyError("has no primary key, and several unique indexes")
	}

	return r.keepCopyKey(ctx, q, copyKey, keys, tableColumns)
}

// keepCopyKey finds copyKey, the key columns of the existing copy, among the table's unique keys.
// If a migration has renamed these columns, renames maps their old names to the new ones.
func (r *tableReader) keepCopyKey(
	ctx context.Context, q store.Querier, copyKey []string, keys []uniqueKey, tableColumns []string,
) (key uniqueKey, renames map[string]string, err error) {
	// Keep the copy's key if its columns are still unique.
	if slices.Equal(keys[0].columns, copyKey) {
		return keys[0], nil, nil
	}
	if key, problem := keyForColumns(copyKey, keys, tableColumns); problem == "" {
		return key, nil, nil
	}

	// Otherwise the key's columns may have been renamed.
	for _, candidate := range keys {
		renames, err = r.detectKeyRenames(ctx, q, candidate, tableColumns)
		if err != nil {
			return candidate, nil, err
		}
		if renames != nil {
			return candidate, renames, nil
		}
	}

	storedKey := r.copyLayout.Columns[:r.copyLayout.KeyCount]
	problem := "no longer has a unique index on its key " + strings.Join(storedKey, ", ")
	return key, nil, r.tableError(problem, keyAdvice(keys))
}

// keyAdvice tells the operator how to give a table a usable key.
func keyAdvice(keys []uniqueKey) string {
	if len(keys) == 0 {
		return "add a unique index, or remove it from capture"
	}

	var choices []string
	for _, key := range keys {
		choices = append(choices, "["+strings.Join(key.columns, ", ")+"]")
	}
	return "set key to " + strings.Join(choices, " or ") + ", and restart"
}

// keyForColumns builds a key from the named columns. They must exist, and must include all columns
// of one of the table's unique keys. Otherwise problem says what is wrong.
func keyForColumns(names []string, keys []uniqueKey, tableColumns []string) (key uniqueKey, problem string) {
	coveredKeyIndex := slices.IndexFunc(keys, func(k uniqueKey) bool { return k.isSubsetOf(names) })

	for _, name := range names {
		column := columnIndex(tableColumns, name)
		if column < 0 {
			return key, "has no column " + name + ", which is listed in `key`"
		}
		if coveredKeyIndex < 0 {
			return key, "has no unique index on " + strings.Join(names, ", ")
		}

		// Compare each column as the unique index does.
		collation := "BINARY"
		if i := columnIndex(keys[coveredKeyIndex].columns, name); i >= 0 {
			collation = keys[coveredKeyIndex].collations[i]
		}
		if !containsColumn(key.columns, name) {
			key.columns = append(key.columns, tableColumns[column])
			key.collations = append(key.collations, collation)
		}
	}
	return key, ""
}

// detectKeyRenames checks whether key is still the copy's key, perhaps with renamed columns. If
// not, it returns nil. Otherwise it returns a non-nil map from old to new column names. The map
// leaves out the renames that the setting `renamed` declares.
func (r *tableReader) detectKeyRenames(
	ctx context.Context, q store.Querier, key uniqueKey, tableColumns []string,
) (map[string]string, error) {
	if len(key.columns) != r.copyLayout.KeyCount {
		return nil, nil
	}

	renames := map[string]string{}
	for i, oldName := range r.copyLayout.CurrentNames()[:r.copyLayout.KeyCount] {
		newName := key.columns[i]
		configuredName, _ := findRename(r.Renamed, oldName)
		if capturestate.SameName(oldName, newName) || capturestate.SameName(configuredName, newName) {
			continue
		}

		// A column that was declared as dropped (named ""), or that still exists, was not renamed.
		if oldName == "" || containsColumn(tableColumns, oldName) {
			return nil, nil
		}
		renames[oldName] = newName
	}
	if len(renames) == 0 {
		return renames, nil
	}

	// The names only suggest a rename, so confirm it with the values.
	isSameKey, err := r.findsCopiedRows(ctx, q, key)
	if err != nil {
		return nil, err
	}
	if !isSameKey {
		return nil, nil
	}
	return renames, nil
}

// findsCopiedRows tests whether candidateKey is the copy's old key with renamed columns. It looks
// up a sample of the copy's key values in those columns of the table. More than half of the sample
// must match, or more than half of the table's rows if those are fewer.
func (r *tableReader) findsCopiedRows(ctx context.Context, q store.Querier, candidateKey uniqueKey) (bool, error) {
	sample, err := r.sampleCopyKeys(ctx)
	if err != nil {
		return false, err
	}
	maxMatches, err := countUpTo(ctx, q, r.Table, int64(len(sample)))
	if err != nil {
		return false, err
	}

	query := `SELECT 1 FROM ` + sqlcode.QuoteName(r.Table) + ` WHERE ` + candidateKey.matchSQL()
	var matches int64
	for _, values := range sample {
		found, err := store.Found(q.QueryRowContext(ctx, query, values...), new(int))
		if err != nil {
			return false, err
		}
		if found {
			matches++
		}
	}

	// With nothing to compare, only a rowid is accepted, because SQLite assigns its values.
	if maxMatches == 0 && candidateKey.isRowid {
		return true, nil
	}
	return 2*matches > maxMatches, nil
}
