package store

import (
	"context"
	"slices"
	"strings"

	"modernc.org/sqlite"
)

// A write can change a joined result only if it changes a table that the query reads. SQLite's authorizer names those
// tables while it compiles a statement, including the tables of views, triggers and the actions of foreign keys.

// maxHarmlessWrites limits the memory for a loop that builds a new statement for each row.
const maxHarmlessWrites = 100

// tableUse is what the authorizer has reported for one statement. The names are in lower case.
type tableUse struct {
	read, written map[string]bool
	isIncomplete  bool // The statement may do more than read and change the rows of those tables.
}

func (u *tableUse) follow(action sqlite.AuthorizerActionCode, table string) {
	switch action {
	case sqlite.AuthRead:
		u.read[strings.ToLower(table)] = true
	case sqlite.AuthInsert, sqlite.AuthUpdate, sqlite.AuthDelete:
		u.written[strings.ToLower(table)] = true
	case sqlite.AuthSelect, sqlite.AuthFunction, sqlite.AuthRecursive:
		return
	default:
		u.isIncomplete = true
	}
}

// tablesOf compiles a statement again, because the schema may have changed since it was cached.
func (c *conn) tablesOf(query string) *tableUse {
	if traits := traitsOf(query); traits.isScript || traits.mayRebuildTable {
		return &tableUse{isIncomplete: true}
	}

	use := &tableUse{read: map[string]bool{}, written: map[string]bool{}}
	c.tableUse = use
	defer func() { c.tableUse = nil }()

	stmt, err := c.sqliteConn.PrepareContext(context.Background(), query)
	if err != nil {
		return &tableUse{isIncomplete: true}
	}
	_ = stmt.Close() // It has not run.
	return use
}

// queryTables decides which writes may change the result of one query.
type queryTables struct {
	*tableUse
	virtualTables  []string
	harmlessWrites map[string]bool // by their SQL
}

func newQueryTables(c *conn, query string) *queryTables {
	const selectVirtualTables = `
		SELECT ifnull(group_concat(name, char(10)), '')
		FROM (SELECT * FROM sqlite_schema UNION ALL SELECT * FROM sqlite_temp_schema)
		WHERE type = 'table' AND rootpage = 0`

	q := &queryTables{tableUse: c.tablesOf(query), harmlessWrites: map[string]bool{}}
	names, err := c.queryText(context.Background(), selectVirtualTables)
	if err != nil {
		q.isIncomplete = true
		return q
	}

	// A virtual table may read any other, and SQLite's own tables change without the authorizer.
	q.virtualTables = strings.Split(strings.ToLower(names), "\n")
	for table := range q.read {
		if slices.Contains(q.virtualTables, table) || strings.HasPrefix(table, "sqlite_") {
			q.isIncomplete = true
		}
	}
	return q
}

// mayChangeWith reports whether a statement that writes may change the query's result.
func (q *queryTables) mayChangeWith(c *conn, write string) bool {
	if q.isIncomplete {
		return true
	}
	if q.harmlessWrites[write] {
		return false
	}

	use := c.tablesOf(write)
	if use.isIncomplete || len(use.written) == 0 {
		return true
	}
	for table := range use.written {
		if q.read[table] || q.readsShadowTableOf(table) {
			return true
		}
	}

	if len(q.harmlessWrites) < maxHarmlessWrites {
		q.harmlessWrites[write] = true
	}
	return false
}

// readsShadowTableOf reports whether the query may read a table in which a virtual table stores its data.
func (q *queryTables) readsShadowTableOf(table string) bool {
	if !slices.Contains(q.virtualTables, table) {
		return false
	}
	for name := range q.read {
		if strings.HasPrefix(name, table+"_") {
			return true
		}
	}
	return false
}
