package integrity

import (
	"context"
	"database/sql"

	"outlog/internal/base/logrow"
)

// schema says which findings of a database mean damage.
type schema struct {
	tables []string
	isOwn  map[string]bool // by table: it is one of outlog's tables in a log

	// An index is strict if it is outlog's own, or has only stored columns in binary order, and all rows.
	isStrictIndex map[string]bool // by index
	hasStrictKey  map[string]bool // by table
}

func readSchema(ctx context.Context, q Querier) (schema, error) {
	s := schema{isOwn: map[string]bool{}, isStrictIndex: map[string]bool{}, hasStrictKey: map[string]bool{}}
	if err := s.readTables(ctx, q); err != nil {
		return schema{}, err
	}
	return s, s.readIndexes(ctx, q)
}

func (s *schema) readTables(ctx context.Context, q Querier) error {
	const query = `
		WITH present AS (SELECT name FROM main.sqlite_schema)
		SELECT name, '` + logrow.Table + `' IN present AND (
			name = 'outbox' OR name GLOB 'outlog_*'
			OR ((name GLOB 'intake_*' OR name GLOB 'capture_*') AND 'intake_known' IN present)
			OR (name GLOB 'fleet_*' AND 'fleet_migrations' IN present))
		FROM main.sqlite_schema WHERE type = 'table' ORDER BY name`

	return forEachRow(ctx, q, query, func(rows *sql.Rows) error {
		var table string
		var isOwn bool
		if err := rows.Scan(&table, &isOwn); err != nil {
			return err
		}
		s.tables = append(s.tables, table)
		s.isOwn[table] = isOwn
		return nil
	})
}

func (s *schema) readIndexes(ctx context.Context, q Querier) error {
	// The column -2 is an expression, and hidden 2 is a generated column that is not stored. Listing a virtual table's
	// indexes would need its module.
	const query = `
		WITH stored AS MATERIALIZED (SELECT name FROM main.sqlite_schema WHERE type = 'table' AND rootpage > 0)
		SELECT t.name, i.name, i.origin = 'pk', NOT i.partial AND NOT EXISTS (
			SELECT 1 FROM pragma_index_xinfo(i.name, 'main') c
			WHERE c.cid = -2 OR upper(c.coll) <> 'BINARY'
				OR c.cid IN (SELECT cid FROM pragma_table_xinfo(t.name, 'main') WHERE hidden = 2))
		FROM stored t, pragma_index_list(t.name, 'main') i`

	return forEachRow(ctx, q, query, func(rows *sql.Rows) error {
		var table, index string
		var isKey, isPlain bool
		if err := rows.Scan(&table, &index, &isKey, &isPlain); err != nil {
			return err
		}

		s.isStrictIndex[index] = isPlain || s.isOwn[table]
		if isKey {
			s.hasStrictKey[table] = s.isStrictIndex[index]
		}
		return nil
	})
}
