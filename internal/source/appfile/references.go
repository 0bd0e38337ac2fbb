package appfile

import (
	"context"
	"database/sql"
	"fmt"

	"outlog/store"
)

// A row that a foreign key refers to is never deleted. If foreign keys are not enforced, that would
// leave a broken reference. If they are, ON DELETE CASCADE would delete the application's own data.

// reference is a foreign key that refers to the outbox table.
type reference struct {
	table string
	join  string // It calls the referring table "child", and the outbox table "parent".
}

// selectForeignKeys lists the foreign keys to the table ?1, whose primary key has the quoted name ?2.
// A schema may have hundreds of tables, so the query inspects only those whose SQL mentions ?1. It
// inspects all tables if the name has special characters, which may be escaped in the SQL.
const selectReferences = `
	SELECT s.name, group_concat(
		format('parent.%s = child."%w"', iif(k."to" IS NULL, ?2, format('"%w"', k."to")), k."from"), ' AND ')
	FROM sqlite_schema s, pragma_foreign_key_list(s.name) k
	WHERE s.type = 'table'
		AND (instr(lower(s.sql), lower(?1)) OR ?1 GLOB '*[^A-Za-z0-9_]*')
		AND k."table" = ?1 COLLATE NOCASE
	GROUP BY s.name, k.id
	ORDER BY s.name`

// findReferences reads the foreign keys that refer to the table.
func (t *table) findReferences(ctx context.Context, q store.Querier) (err error) {
	scan := func(rows *sql.Rows, r *reference) error { return rows.Scan(&r.table, &r.join) }
	t.references, err = store.All(ctx, q, scan, selectReferences, t.layout.Table, t.id)
	if err != nil {
		return fmt.Errorf("read the foreign keys to %s: %w", t.layout.Table, err)
	}

	if t.shared == "" && len(t.references) > 0 {
		t.shared = "the table " + t.references[0].table + " has a foreign key to it"
	}
	return nil
}

// unreferenced returns an error if a foreign key refers to one of the rows with the given
// numbers, which are separated by commas.
func (t *table) unreferenced(ctx context.Context, q store.Querier, numbers string) error {
	for _, r := range t.references {
		query := fmt.Sprintf(`
			SELECT parent.%[1]s
			FROM %[2]s parent JOIN %[3]s child ON %[4]s
			WHERE parent.%[1]s IN (%[5]s)
			LIMIT 1`, t.id, t.name, quote(r.table), r.join, numbers)

		var number int64
		found, err := store.Found(q.QueryRowContext(ctx, query), &number)
		if err != nil {
			return fmt.Errorf("check the foreign key of the table %s: %w", r.table, err)
		}
		if found {
			return fmt.Errorf("the table %s refers to row %d with a foreign key; "+
				"delete the referring rows first, or set remove_rows: false", r.table, number)
		}
	}
	return nil
}
