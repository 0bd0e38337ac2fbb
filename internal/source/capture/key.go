package capture

import (
	"context"
	"database/sql"
	"slices"
	"strings"

	"outlog/store"
)

// This file decides which columns identify a row.

// uniqueKey is a set of columns that SQLite keeps unique.
type uniqueKey struct {
	columns, collations []string
	primary             bool
	isRowid             bool // it is an INTEGER PRIMARY KEY
	clustered           bool // it is the primary key of a table without a rowid
	descending          bool // in any column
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
			keys = append(keys, uniqueKey{columns: names, collations: []string{"BINARY"}, primary: true, isRowid: true})
		}
	}
	const rowid, expression = -1, -2
	for len(parts) > 0 {
		k, index, plain := uniqueKey{primary: parts[0].primary, clustered: parts[0].primary}, parts[0].index, true
		for ; len(parts) > 0 && parts[0].index == index; parts = parts[1:] {
			p := parts[0]
			if plain, k.clustered = plain && p.column != expression, k.clustered && p.column != rowid; p.isKey {
				k.columns, k.collations, k.descending = append(k.columns, p.name), append(k.collations, p.collation), k.descending || p.isDescending
			}
		}
		if plain && !slices.ContainsFunc(keys, func(other uniqueKey) bool { return other.is(k.columns) }) {
			keys = append(keys, k)
		}
	}
	return keys, nil
}

// within reports whether all columns of the key are among some.
func (k uniqueKey) within(columns []string) bool {
	return !slices.ContainsFunc(k.columns, func(name string) bool { return indexOf(columns, name) < 0 })
}

// is reports whether the key has exactly some columns, in any order.
func (k uniqueKey) is(columns []string) bool {
	return len(k.columns) == len(columns) && k.within(columns)
}

// chooseKey returns the key that identifies a row. all are the table's columns.
func (s *source) chooseKey(keys []uniqueKey, all []string) (k uniqueKey, err error) {
	var choices []string
	for _, k := range keys {
		choices = append(choices, "["+strings.Join(k.columns, ", ")+"]")
	}
	fix := "set key to " + strings.Join(choices, " or ")
	if len(keys) == 0 {
		fix = "add a unique index, or remove it from capture"
	}
	wanted := s.Key
	switch {
	case wanted != nil:
	case len(keys) == 0:
		return k, s.unfit("has no primary key and no unique index, so its rows cannot be told apart", fix)
	case keys[0].primary:
		return keys[0], nil
	default:
		// A migration that adds a second index must not stop the table, or reorder its key.
		if wanted = s.known.Present()[:s.known.Keys]; slices.ContainsFunc(keys, func(k uniqueKey) bool { return k.is(wanted) }) {
			break
		} else if len(keys) > 1 {
			return k, s.unfit("has no primary key, and several unique indexes", fix)
		}
		return keys[0], nil
	}
	at := slices.IndexFunc(keys, func(k uniqueKey) bool { return k.within(wanted) })
	for _, name := range wanted {
		i, collation := indexOf(all, name), "BINARY"
		if i < 0 {
			return k, s.unfit("has no column "+name+", which key needs", fix)
		} else if at < 0 {
			return k, s.unfit("has no unique index on "+strings.Join(wanted, ", "), fix)
		} else if own := indexOf(keys[at].columns, name); own >= 0 {
			collation = keys[at].collations[own]
		}
		if indexOf(k.columns, name) < 0 {
			k.columns, k.collations = append(k.columns, all[i]), append(k.collations, collation)
		}
	}
	return k, nil
}
