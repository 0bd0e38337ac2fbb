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

// definition is a table's entry in the schema. It differs after most changes of the table.
type definition struct {
	kind, sql string // both "" if there is no such table
	root      int64
	indexes   string // the statements of its unique indexes
}

func definitionOf(ctx context.Context, at appfile.Snapshot, table string) (definition, error) {
	found, err := definitions(ctx, at, `tbl_name = ? COLLATE NOCASE`, table)
	return found[capturestate.FoldName(table)], err
}

// definitions returns those of the tables that meet a condition, by their folded names.
func definitions(ctx context.Context, at appfile.Snapshot, condition string, args ...any) (map[string]definition, error) {
	found := map[string]definition{}
	err := at.Scan(ctx, `SELECT type || '', coalesce(sql, '') || '', CAST(coalesce(rootpage, 0) AS INTEGER), coalesce(tbl_name, '') || '' FROM sqlite_schema
		WHERE `+condition+` AND (type IN ('table', 'view') OR sql LIKE 'CREATE UNIQUE INDEX%') ORDER BY name`, args, func(v []driver.Value) bool {
		table := capturestate.FoldName(v[3].(string))
		d := found[table]
		if kind, _ := v[0].(string); kind == "index" {
			d.indexes += v[1].(string)
		} else {
			d.kind = kind
			d.sql = v[1].(string)
			d.root = v[2].(int64)
		}
		found[table] = d
		return true
	})
	return found, err
}

// shape is how a table is read.
type shape struct {
	capturestate.Layout
	dropped []string // listed columns that have left the table; the copy keeps their values
	live    []string // the other captured columns
	others  []string // the columns that are not captured
	lookups []lookup
	// keyRenames has the new name of each column of the copy's key that a migration has renamed.
	keyRenames map[string]string

	root      uint32
	order     pages.Order
	unordered string // why the pages are not in that order, or ""
	byKey     *shape // see keyShape
	// sharesPositions says that rows can have the same position, because it may contain NULL.
	sharesPositions bool
	storedRowid     string   // a column that is not captured, but is the rowid and so the position; or ""
	unstoredKey     []string // the columns that order the table, but not the copy, because they are not captured

	// The parts of spanClauses. A result has the Columns, then any other values of its position, and
	// if filtered, a last one that is NULL unless the row is captured.
	selectAll, orderBy string
	ordered, marks     []string // each column of the position, and a parameter with its collation
	orderAt            []int    // where the values of the position are
	unfiltered         string   // selectAll without that last value; "" if there is none
	find               string   // selects the captured row with a key
}

// absentError says that the table is missing.
type absentError struct{ path, table string }

func (e absentError) Error() string { return fmt.Sprintf("%s has no table %s", e.path, e.table) }
func (e absentError) Unwrap() error { return intake.ErrAbsent }

func (s *source) unfit(problem, fix string) error {
	return &appfile.TableError{Path: s.file.Name(), Table: s.Table, Problem: problem, Fix: fix}
}

// describe works out how to read the table. The error is an absentError or an *appfile.TableError
// if the table is the cause.
func (s *source) describe(ctx context.Context, q store.Querier) (*shape, error) {
	switch d := s.definition; {
	case d.kind == "":
		return nil, absentError{s.file.Name(), s.Table}
	case d.kind == "view":
		return nil, s.unfit("is a view, which has no key", "capture the table that it selects from, with the keys where and lookup")
	case d.root == 0:
		return nil, s.unfit("is a virtual table, which only the application can read", "capture the table that it is filled from")
	}
	all, err := store.All(ctx, q, scanText, `SELECT name FROM pragma_table_xinfo(?)`, s.Table)
	if err != nil {
		return nil, err
	}
	keys, err := uniqueKeys(ctx, q, s.Table)
	if err != nil {
		return nil, err
	}
	key, renames, err := s.chooseKey(ctx, q, keys, all)
	if err != nil {
		return nil, err
	}
	sh, err := s.chooseColumns(key.columns, all)
	if err != nil {
		return nil, err
	}
	where, err := s.condition(ctx, all)
	if err != nil {
		return nil, err
	}
	sh.root, sh.keyRenames = uint32(s.definition.root), renames
	if err := q.QueryRowContext(ctx, `PRAGMA encoding`).Scan(&sh.order.Encoding); err != nil {
		return nil, err
	}
	order := sh.chooseOrder(keys, all)
	sh.writeQueries(s.Table, key, order, where)
	sh.byKey = keyShape(s.Table, keys, key, order, sh.order.Encoding, where)
	// A generated column or a key may need a function or a collation that only the application has.
	for query, arguments := range map[string]int{sh.selectAll + sh.orderBy: 0, sh.find: sh.Keys} {
		if _, err := columnsOf(ctx, q, `EXPLAIN `+query, arguments); sqlcode.Of(err)&0xff == sqlite3.SQLITE_ERROR {
			return nil, s.unfit("needs a function or a collation that only the application has", "remove the generated column from the list, or else the table from capture")
		} else if err != nil {
			return nil, err
		}
	}
	if sh.lookups, err = s.prepareLookups(ctx, q, sh); err != nil {
		return nil, err
	}
	return sh, nil
}

// columnsOf runs a query with NULL for each argument, and returns the names of its columns.
func columnsOf(ctx context.Context, q store.Querier, query string, arguments int) ([]string, error) {
	rows, err := q.QueryContext(ctx, query, make([]any, arguments)...)
	if err != nil {
		return nil, err
	}
	defer rows.Close()
	return rows.Columns()
}

// countUpTo counts a table's rows up to a limit. It uses no index, because that may need a collation
// that only the application has.
func countUpTo(ctx context.Context, q store.Querier, table string, limit int64) (rows int64, err error) {
	err = q.QueryRowContext(ctx, `SELECT count(*) FROM (SELECT 1 FROM `+quote(table)+` NOT INDEXED LIMIT ?)`, limit).Scan(&rows)
	return rows, err
}

func scanText(r *sql.Rows, s *string) error { return r.Scan(s) }

// chooseColumns returns a shape with the captured columns. A listed column that the table lacks is
// a mistake, unless the copy has it.
func (s *source) chooseColumns(key, all []string) (*shape, error) {
	sh, wanted := &shape{Layout: capturestate.Layout{Columns: slices.Clone(key), Keys: len(key)}, live: slices.Clone(key)}, s.wanted
	if wanted == nil {
		wanted = all
	} else if s.All {
		wanted = followRenames(wanted, all, s.Renamed)
	}
	for _, name := range wanted {
		if indexOf(sh.Columns, name) >= 0 {
			continue
		}
		switch i, copied := indexOf(all, name), indexOf(s.known.Columns, name); {
		case i >= 0:
			sh.Columns = append(sh.Columns, all[i])
			sh.live = append(sh.live, all[i])
		case copied >= 0:
			sh.Columns = append(sh.Columns, s.known.Columns[copied])
			sh.dropped = append(sh.dropped, s.known.Columns[copied])
		default:
			hidden := map[bool]string{true: ", and some that look secret"}[slices.ContainsFunc(all, LooksSecret)]
			return nil, s.unfit("has no column "+name, "its columns are "+strings.Join(slices.DeleteFunc(all, LooksSecret), ", ")+hidden+"; correct its list under capture, state any rename with the key renamed, and restart")
		}
	}
	if !utf8.ValidString(strings.Join(sh.Columns, ",")) {
		return nil, s.unfit("has a column whose name is not UTF-8", "leave that column out")
	}
	sh.others = slices.DeleteFunc(slices.Clone(all), func(name string) bool { return slices.Contains(sh.Columns, name) })
	return sh, nil
}

// chooseOrder returns the columns that give a row its position: the rowid, or else the table's
// first key. Positions are stored, so if that key has columns that are not captured, it returns a
// unique index on the captured key instead. It notes if the pages have another order.
func (s *shape) chooseOrder(keys []uniqueKey, all []string) uniqueKey {
	order := keys[0]
	if order.isRowid {
		if !order.within(s.live) {
			s.storedRowid = order.columns[0]
		}
		return order
	}
	for _, name := range []string{"_rowid_", "rowid", "oid"} {
		if !order.clustered && indexOf(all, name) < 0 {
			return uniqueKey{columns: []string{name}, collations: []string{"BINARY"}}
		}
	}
	switch {
	case !order.within(s.live):
		s.unstoredKey = slices.DeleteFunc(slices.Clone(order.columns), func(name string) bool { return indexOf(s.live, name) >= 0 })
		s.unordered = "it is ordered by columns that are not captured, and outlog does not store those: " + strings.Join(s.unstoredKey, ", ")
		order = keys[slices.IndexFunc(keys, func(k uniqueKey) bool { return k.within(s.Columns[:s.Keys]) })]
	case !order.clustered:
		s.unordered = "its columns hide every name of the rowid"
	}
	s.orderLike(order)
	return order
}

// orderLike makes the positions sort like an index.
func (s *shape) orderLike(index uniqueKey) {
	s.order.Collations = index.collations
	if slices.Contains(index.descending, true) {
		s.order.Descending = index.descending
	}
	s.sharesPositions = !index.clustered
}

// writeQueries builds the statements. where is a condition in parentheses, or "".
func (s *shape) writeQueries(table string, key, order uniqueKey, where string) {
	var selected, sorted []string
	for _, name := range s.Columns {
		if slices.Contains(s.dropped, name) {
			selected = append(selected, "NULL")
		} else {
			selected = append(selected, "+"+quote(name)) // without a declared type, the driver converts no dates
		}
	}
	for i, name := range order.columns {
		if !slices.Contains(selected, "+"+quote(name)) {
			selected = append(selected, "+"+quote(name))
		}
		collate := " COLLATE " + quote(order.collations[i])
		s.orderAt = append(s.orderAt, slices.Index(selected, "+"+quote(name)))
		sorted = append(sorted, quote(name)+collate)
		if s.order.Descending != nil && s.order.Descending[i] {
			sorted[i] += " DESC"
		}
		s.ordered = append(s.ordered, quote(name))
		s.marks = append(s.marks, "?"+collate)
	}
	match := key.match()
	if where != "" {
		s.unfiltered = `SELECT ` + strings.Join(selected, ", ") + ` FROM ` + quote(table)
		selected = append(selected, `CASE WHEN `+where+` THEN 1 END`)
		match = match + ` AND ` + where
	}
	s.selectAll, s.orderBy = `SELECT `+strings.Join(selected, ", ")+` FROM `+quote(table), ` ORDER BY `+strings.Join(sorted, ", ")
	s.find = s.selectAll + ` WHERE ` + match + ` LIMIT 1`
}

// quote uses backticks: between double quotes, a column that is gone would be read as a string.
func quote(name string) string { return "`" + strings.ReplaceAll(name, "`", "``") + "`" }
