package capture

import (
	"context"
	"database/sql"
	"slices"
	"strings"

	"outlog/internal/source/capturestate"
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

// uniqueKeys returns a table's primary key, and its unique indexes that have only plain columns and
// cover all rows. The primary key comes first, and each set of columns appears once.
func uniqueKeys(ctx context.Context, q store.Querier, table string) (keys []uniqueKey, err error) {
	type part struct {
		index, name, collation       string
		column                       int
		primary, isKey, isDescending bool
	}
	parts, err := store.All(ctx, q, func(r *sql.Rows, p *part) error {
		return r.Scan(&p.index, &p.name, &p.collation, &p.column, &p.primary, &p.isKey, &p.isDescending)
	}, `SELECT l.name, coalesce(x.name, ''), x.coll, x.cid, l.origin = 'pk', x.key, x.desc FROM pragma_index_list(?) l, pragma_index_xinfo(l.name) x
		WHERE l."unique" AND NOT l.partial ORDER BY l.origin <> 'pk', l.name, x.seqno`, table)
	if err != nil {
		return nil, err
	}
	if len(parts) == 0 || !parts[0].primary { // an INTEGER PRIMARY KEY has no index
		names, err := store.All(ctx, q, scanText, `SELECT name FROM pragma_table_xinfo(?) WHERE pk > 0`, table)
		if err != nil {
			return nil, err
		} else if len(names) > 0 {
			keys = append(keys, uniqueKey{columns: names, collations: []string{"BINARY"}, isPrimary: true, isRowid: true})
		}
	}
	const rowid, expression = -1, -2
	for len(parts) > 0 {
		k := uniqueKey{isPrimary: parts[0].primary, isClustered: parts[0].primary}
		index := parts[0].index
		plain := true
		for ; len(parts) > 0 && parts[0].index == index; parts = parts[1:] {
			p := parts[0]
			plain = plain && p.column != expression
			k.isClustered = k.isClustered && p.column != rowid
			if p.isKey {
				k.columns = append(k.columns, p.name)
				k.collations = append(k.collations, p.collation)
				k.descending = append(k.descending, p.isDescending)
			}
		}
		if plain && !slices.ContainsFunc(keys, func(other uniqueKey) bool { return other.hasExactly(k.columns) }) {
			keys = append(keys, k)
		}
	}
	return keys, nil
}

// isSubsetOf reports whether all columns of the key are among some.
func (k uniqueKey) isSubsetOf(columns []string) bool {
	return !slices.ContainsFunc(k.columns, func(name string) bool { return columnIndex(columns, name) < 0 })
}

// hasExactly reports whether the key has exactly some columns, in any order.
func (k uniqueKey) hasExactly(columns []string) bool {
	return len(k.columns) == len(columns) && k.isSubsetOf(columns)
}

// matchSQL returns a condition that selects a row by this key. It has one parameter per column.
func (k uniqueKey) matchSQL() string {
	var terms []string
	for i, name := range k.columns {
		terms = append(terms, quoteName(name)+" IS ? COLLATE "+quoteName(k.collations[i]))
	}
	return strings.Join(terms, " AND ")
}

// chooseKey returns the key that identifies a row, and the new names of the copy's key columns if
// a migration has only renamed those. all are the table's columns. Without Spec.Key, a copy keeps
// its key, because another one could be a secret column that the settings do not list.
func (r *tableReader) chooseKey(ctx context.Context, q store.Querier, keys []uniqueKey, tableColumns []string) (k uniqueKey, renames map[string]string, err error) {
	var choices []string
	for _, k := range keys {
		choices = append(choices, "["+strings.Join(k.columns, ", ")+"]")
	}
	fix := "set key to " + strings.Join(choices, " or ") + ", and restart"
	if len(keys) == 0 {
		fix = "add a unique index, or remove it from capture"
	}
	old := r.copyLayout.CurrentNames()[:r.copyLayout.KeyCount]
	switch {
	case r.Key != nil:
		var problem string
		if k, problem = keyForColumns(r.Key, keys, tableColumns); problem != "" {
			return k, nil, r.tableError(problem, fix)
		}
		renames, err = r.detectKeyRenames(ctx, q, k, tableColumns)
		return k, renames, err
	case len(keys) == 0:
		return k, nil, r.tableError("has no primary key and no unique index, so its rows cannot be told apart", fix)
	case slices.Equal(keys[0].columns, old), len(old) == 0 && (keys[0].isPrimary || len(keys) == 1):
		return keys[0], nil, nil
	case len(old) == 0:
		return k, nil, r.tableError("has no primary key, and several unique indexes", fix)
	}
	if k, problem := keyForColumns(old, keys, tableColumns); problem == "" {
		return k, nil, nil
	}
	for _, k := range keys {
		if renames, err = r.detectKeyRenames(ctx, q, k, tableColumns); err != nil {
			return k, renames, err
		}
		if renames != nil {
			return k, renames, nil
		}
	}
	return k, nil, r.tableError("no longer has a unique index on its key "+strings.Join(r.copyLayout.Columns[:r.copyLayout.KeyCount], ", "), fix)
}

// keyForColumns returns the key with some columns, or why they cannot be one.
func keyForColumns(wanted []string, keys []uniqueKey, all []string) (k uniqueKey, problem string) {
	at := slices.IndexFunc(keys, func(k uniqueKey) bool { return k.isSubsetOf(wanted) })
	for _, name := range wanted {
		i, collation := columnIndex(all, name), "BINARY"
		if i < 0 {
			return k, "has no column " + name + ", which key needs"
		} else if at < 0 {
			return k, "has no unique index on " + strings.Join(wanted, ", ")
		} else if own := columnIndex(keys[at].columns, name); own >= 0 {
			collation = keys[at].collations[own]
		}
		if columnIndex(k.columns, name) < 0 {
			k.columns = append(k.columns, all[i])
			k.collations = append(k.collations, collation)
		}
	}
	return k, ""
}

// detectKeyRenames returns nil unless k is the copy's key under other names. Its result has the renames
// that Spec.Renamed does not state.
func (r *tableReader) detectKeyRenames(ctx context.Context, q store.Querier, key uniqueKey, tableColumns []string) (map[string]string, error) {
	if len(key.columns) != r.copyLayout.KeyCount {
		return nil, nil
	}
	renames := map[string]string{}
	for i, oldName := range r.copyLayout.CurrentNames()[:r.copyLayout.KeyCount] {
		configuredName, _ := findRename(r.Renamed, oldName)
		if capturestate.SameName(oldName, key.columns[i]) || capturestate.SameName(configuredName, key.columns[i]) {
			continue
		}
		if oldName == "" || columnIndex(tableColumns, oldName) >= 0 {
			return nil, nil
		}
		renames[oldName] = key.columns[i]
	}
	if len(renames) > 0 {
		if same, err := r.findsCopiedRows(ctx, q, key); !same {
			return nil, err
		}
	}
	return renames, nil
}

// findsCopiedRows reports whether k finds most of a sample of the copy's rows, as far as the table has
// that many. If there is nothing to compare, only a rowid passes, which SQLite assigns itself.
func (r *tableReader) findsCopiedRows(ctx context.Context, q store.Querier, key uniqueKey) (bool, error) {
	sample, err := r.sampleCopyKeys(ctx)
	if err != nil {
		return false, err
	}
	rows, err := countUpTo(ctx, q, r.Table, int64(len(sample)))
	if err != nil {
		return false, err
	}
	var found int64
	for i := range sample {
		has, err := store.Found(q.QueryRowContext(ctx, `SELECT 1 FROM `+quoteName(r.Table)+` WHERE `+key.matchSQL(), sample[i]...), new(int))
		if err != nil {
			return false, err
		}
		if has {
			found++
		}
	}
	return 2*found > rows || (rows == 0 && key.isRowid), nil
}
