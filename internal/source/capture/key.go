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
	primary             bool
	isRowid             bool   // it is an INTEGER PRIMARY KEY
	clustered           bool   // it is the primary key of a table without a rowid
	descending          []bool // of each column of an index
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
		k := uniqueKey{primary: parts[0].primary, clustered: parts[0].primary}
		index := parts[0].index
		plain := true
		for ; len(parts) > 0 && parts[0].index == index; parts = parts[1:] {
			p := parts[0]
			plain = plain && p.column != expression
			k.clustered = k.clustered && p.column != rowid
			if p.isKey {
				k.columns = append(k.columns, p.name)
				k.collations = append(k.collations, p.collation)
				k.descending = append(k.descending, p.isDescending)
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

// match returns the condition that selects the row with a key, with an argument for each column.
func (k uniqueKey) match() string {
	var terms []string
	for i, name := range k.columns {
		terms = append(terms, quote(name)+" IS ? COLLATE "+quote(k.collations[i]))
	}
	return strings.Join(terms, " AND ")
}

// chooseKey returns the key that identifies a row, and the new names of the copy's key columns if
// a migration has only renamed those. all are the table's columns. Without Spec.Key, a copy keeps
// its key, because another one could be a secret column that the settings do not list.
func (s *source) chooseKey(ctx context.Context, q store.Querier, keys []uniqueKey, all []string) (k uniqueKey, renames map[string]string, err error) {
	var choices []string
	for _, k := range keys {
		choices = append(choices, "["+strings.Join(k.columns, ", ")+"]")
	}
	fix := "set key to " + strings.Join(choices, " or ") + ", and restart"
	if len(keys) == 0 {
		fix = "add a unique index, or remove it from capture"
	}
	old := s.known.Present()[:s.known.Keys]
	switch {
	case s.Key != nil:
		var problem string
		if k, problem = keyOn(s.Key, keys, all); problem != "" {
			return k, nil, s.unfit(problem, fix)
		}
		renames, err = s.renamesTo(ctx, q, k, all)
		return k, renames, err
	case len(keys) == 0:
		return k, nil, s.unfit("has no primary key and no unique index, so its rows cannot be told apart", fix)
	case slices.Equal(keys[0].columns, old), len(old) == 0 && (keys[0].primary || len(keys) == 1):
		return keys[0], nil, nil
	case len(old) == 0:
		return k, nil, s.unfit("has no primary key, and several unique indexes", fix)
	}
	if k, problem := keyOn(old, keys, all); problem == "" {
		return k, nil, nil
	}
	for _, k := range keys {
		if renames, err = s.renamesTo(ctx, q, k, all); err != nil {
			return k, renames, err
		}
		if renames != nil {
			return k, renames, nil
		}
	}
	return k, nil, s.unfit("no longer has a unique index on its key "+strings.Join(s.known.Columns[:s.known.Keys], ", "), fix)
}

// keyOn returns the key with some columns, or why they cannot be one.
func keyOn(wanted []string, keys []uniqueKey, all []string) (k uniqueKey, problem string) {
	at := slices.IndexFunc(keys, func(k uniqueKey) bool { return k.within(wanted) })
	for _, name := range wanted {
		i, collation := indexOf(all, name), "BINARY"
		if i < 0 {
			return k, "has no column " + name + ", which key needs"
		} else if at < 0 {
			return k, "has no unique index on " + strings.Join(wanted, ", ")
		} else if own := indexOf(keys[at].columns, name); own >= 0 {
			collation = keys[at].collations[own]
		}
		if indexOf(k.columns, name) < 0 {
			k.columns = append(k.columns, all[i])
			k.collations = append(k.collations, collation)
		}
	}
	return k, ""
}

// renamesTo returns nil unless k is the copy's key under other names. Its result has the renames
// that Spec.Renamed does not state.
func (s *source) renamesTo(ctx context.Context, q store.Querier, k uniqueKey, all []string) (map[string]string, error) {
	if len(k.columns) != s.known.Keys {
		return nil, nil
	}
	renames := map[string]string{}
	for i, old := range s.known.Present()[:s.known.Keys] {
		stated, _ := entryOf(s.Renamed, old)
		if capturestate.SameName(old, k.columns[i]) || capturestate.SameName(stated, k.columns[i]) {
			continue
		}
		if old == "" || indexOf(all, old) >= 0 {
			return nil, nil
		}
		renames[old] = k.columns[i]
	}
	if len(renames) > 0 {
		if same, err := s.hasCopiedKeys(ctx, q, k); !same {
			return nil, err
		}
	}
	return renames, nil
}

// hasCopiedKeys reports whether k finds most of a sample of the copy's rows, as far as the table has
// that many. If there is nothing to compare, only a rowid passes, which SQLite assigns itself.
func (s *source) hasCopiedKeys(ctx context.Context, q store.Querier, k uniqueKey) (bool, error) {
	sample, err := s.copiedKeys(ctx)
	if err != nil {
		return false, err
	}
	rows, err := countUpTo(ctx, q, s.Table, int64(len(sample)))
	if err != nil {
		return false, err
	}
	var found int64
	for i := range sample {
		has, err := store.Found(q.QueryRowContext(ctx, `SELECT 1 FROM `+quote(s.Table)+` WHERE `+k.match(), sample[i]...), new(int))
		if err != nil {
			return false, err
		}
		if has {
			found++
		}
	}
	return 2*found > rows || (rows == 0 && k.isRowid), nil
}
