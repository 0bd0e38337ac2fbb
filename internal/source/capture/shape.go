package capture

import (
	"context"
	"database/sql"
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"

	sqlite3 "modernc.org/sqlite/lib"

	"outlog/internal/source/appfile"
	"outlog/internal/source/captured"
	"outlog/internal/source/intake"
	"outlog/store"
)

// definition is a table's entry in the schema. It differs after most changes of the table.
type definition struct {
	kind, sql string // both "" if there is no such table
	root      int64
}

func definitionOf(ctx context.Context, q store.Querier, table string) (d definition, err error) {
	_, err = store.Found(q.QueryRowContext(ctx, `SELECT type, coalesce(sql, ''), coalesce(rootpage, 0) FROM sqlite_schema
		WHERE type IN ('table', 'view') AND name = ? COLLATE NOCASE`, table), &d.kind, &d.sql, &d.root)
	return d, err
}

// shape is how a table is read.
type shape struct {
	captured.Layout
	others []string // the columns that are not captured

	first, next string // select a page; next takes the cursor
	cursor      [2]int // the range of the selected values that is the cursor
	find        string // selects the row with a key
}

// absentError says that the table is missing.
type absentError struct{ path, table string }

func (e absentError) Error() string { return fmt.Sprintf("%s has no table %s", e.path, e.table) }
func (e absentError) Unwrap() error { return intake.ErrAbsent }

// describe works out how to read a table. wanted lists the columns, and nil means all. The error
// is an absentError or an *appfile.TableError if the table is the cause.
func describe(ctx context.Context, q store.Querier, path string, spec Spec, d definition, wanted []string) (*shape, error) {
	unfit := func(problem, fix string) error {
		return &appfile.TableError{Path: path, Table: spec.Table, Problem: problem, Fix: fix}
	}
	switch {
	case d.kind == "":
		return nil, absentError{path, spec.Table}
	case d.kind == "view":
		return nil, unfit("is a view, which has no key", "capture the tables that it selects from")
	case d.root == 0:
		return nil, unfit("is a virtual table, which only the application can read", "capture the table that it is filled from")
	}
	all, err := store.All(ctx, q, scanText, `SELECT name FROM pragma_table_xinfo(?)`, spec.Table)
	if err != nil {
		return nil, err
	}
	key, err := keyOf(ctx, q, spec.Table)
	if err != nil {
		return nil, err
	}
	if len(key.columns) == 0 {
		return nil, unfit("has no primary key, so its rows cannot be told apart", "remove it from capture")
	}
	s := &shape{Layout: captured.Layout{Columns: slices.Clone(key.columns), Keys: len(key.columns)}}
	if wanted == nil {
		wanted = all
	} else if spec.All {
		wanted = followRenames(wanted, all, spec.Renamed)
	}
	for _, name := range wanted {
		i := indexOf(all, name)
		if i < 0 {
			hidden := map[bool]string{true: ", and some that look secret"}[slices.ContainsFunc(all, LooksSecret)]
			return nil, unfit("has no column "+name, "its columns are "+strings.Join(slices.DeleteFunc(all, LooksSecret), ", ")+hidden+"; correct its list under capture, state any rename with the key renamed, and restart")
		}
		if !slices.Contains(s.Columns, all[i]) {
			s.Columns = append(s.Columns, all[i])
		}
	}
	if !utf8.ValidString(strings.Join(s.Columns, ",")) {
		return nil, unfit("has a column whose name is not UTF-8", "leave that column out")
	}
	s.others = slices.DeleteFunc(slices.Clone(all), func(name string) bool { return slices.Contains(s.Columns, name) })
	s.writeQueries(spec.Table, key, rowidOf(all))
	// A generated column or a key may need a function or a collation that only the application has.
	for query, arguments := range map[string]int{s.first: 0, s.find: s.Keys} {
		rows, err := q.QueryContext(ctx, `EXPLAIN `+query, make([]any, arguments)...)
		if store.Code(err)&0xff == sqlite3.SQLITE_ERROR {
			return nil, unfit("needs a function or a collation that only the application has", "remove the generated column from the list, or else the table from capture")
		} else if err != nil {
			return nil, err
		}
		if err := rows.Close(); err != nil {
			return nil, err
		}
	}
	return s, nil
}

func scanText(r *sql.Rows, s *string) error { return r.Scan(s) }

// primaryKey is the key of a table.
type primaryKey struct {
	columns, collations []string
	clustered           bool // the table is stored in the order of the key: it is the rowid, or there is none
}

func keyOf(ctx context.Context, q store.Querier, table string) (k primaryKey, err error) {
	type part struct {
		name, collation string
		isKey, isRowid  bool
	}
	parts, err := store.All(ctx, q, func(r *sql.Rows, p *part) error { return r.Scan(&p.name, &p.collation, &p.isKey, &p.isRowid) },
		`SELECT coalesce(x.name, ''), x.coll, x.key, x.cid = -1 FROM pragma_index_list(?) l, pragma_index_xinfo(l.name) x WHERE l.origin = 'pk' ORDER BY x.seqno`, table)
	if err != nil {
		return k, err
	}
	k.clustered = !slices.ContainsFunc(parts, func(p part) bool { return p.isRowid })
	for _, p := range parts {
		if p.isKey {
			k.columns, k.collations = append(k.columns, p.name), append(k.collations, p.collation)
		}
	}
	if len(parts) == 0 { // an INTEGER PRIMARY KEY has no index
		k.columns, err = store.All(ctx, q, scanText, `SELECT name FROM pragma_table_xinfo(?) WHERE pk > 0`, table)
		k.collations = []string{"BINARY"}
	}
	return k, err
}

// rowidOf returns a name of the rowid that no column hides, or "".
func rowidOf(columns []string) string {
	for _, name := range []string{"_rowid_", "rowid", "oid"} {
		if indexOf(columns, name) < 0 {
			return name
		}
	}
	return ""
}

// writeQueries builds the statements. Pages follow the order in which the table is stored.
func (s *shape) writeQueries(table string, key primaryKey, rowid string) {
	var selected, order, position, marks, match []string
	for i, name := range s.Columns {
		selected = append(selected, "+"+quote(name)) // without a declared type, the driver converts no dates
		if i < s.Keys {
			collate := " COLLATE " + quote(key.collations[i])
			order, position, marks = append(order, quote(name)+collate), append(position, quote(name)), append(marks, "?"+collate)
			match = append(match, quote(name)+" IS ?"+collate)
		}
	}
	from := ` FROM ` + quote(table)
	s.find = `SELECT ` + strings.Join(selected, ", ") + from + ` WHERE ` + strings.Join(match, " AND ") + ` LIMIT 1`
	s.cursor = [2]int{0, s.Keys}
	if !key.clustered && rowid != "" {
		s.cursor = [2]int{len(selected), len(selected) + 1}
		selected, order, position, marks = append(selected, rowid), []string{rowid}, []string{rowid}, []string{"?"}
	}
	head, tail := `SELECT `+strings.Join(selected, ", ")+from, ` ORDER BY `+strings.Join(order, ", ")
	s.first = head + tail
	s.next = head + ` WHERE (` + strings.Join(position, ", ") + `) > (` + strings.Join(marks, ", ") + `)` + tail
}

// quote uses backticks: between double quotes, a column that is gone would be read as a string.
func quote(name string) string { return "`" + strings.ReplaceAll(name, "`", "``") + "`" }
