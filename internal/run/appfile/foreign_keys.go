package appfile

import (
	"context"
	"database/sql"
	"encoding/json"
	"fmt"

	"outlog/internal/base/sqlcode"
	"outlog/store"
)

// A row that a foreign key refers to is never deleted. If foreign keys are not enforced, that would
// leave a broken reference. If they are, ON DELETE CASCADE would delete the application's own data.

// foreignKey is a foreign key that refers to the outbox table.
type foreignKey struct {
	childTable    string
	joinCondition string // It calls the referring table "child", and the outbox table "parent".
}

// selectForeignKeys lists the foreign keys to the table ?1, whose primary key has the quoted name
// ?2. A schema may have hundreds of tables, so the query inspects only those whose SQL mentions ?1.
// It inspects all tables if the name has special characters, which may be escaped in the SQL.
const selectForeignKeys = `
	SELECT s.name, group_concat(
		format('parent.%s = child."%w"', iif(k."to" IS NULL, ?2, format('"%w"', k."to")), k."from"), ' AND ')
	FROM sqlite_schema s, pragma_foreign_key_list(s.name) k
	WHERE s.type = 'table'
		AND (instr(lower(s.sql), lower(?1)) OR ?1 GLOB '*[^A-Za-z0-9_]*')
		AND k."table" = ?1 COLLATE NOCASE
	GROUP BY s.name, k.id
	ORDER BY s.name`

// loadForeignKeys reads the foreign keys that refer to the table. Such a key suggests that the
// application uses the rows for more than outlog, so it also marks the table as shared.
func (t *outboxTable) loadForeignKeys(ctx context.Context, q store.Querier) (err error) {
	scan := func(rows *sql.Rows, key *foreignKey) error { return rows.Scan(&key.childTable, &key.joinCondition) }
	t.foreignKeys, err = store.All(ctx, q, scan, selectForeignKeys, t.layout.Table, t.quotedKey)
	if err != nil {
		return fmt.Errorf("read the foreign keys to %s: %w", t.layout.Table, err)
	}

	if t.sharedReason == "" && len(t.foreignKeys) > 0 {
		t.sharedReason = "the table " + t.foreignKeys[0].childTable + " has a foreign key to it"
	}
	return nil
}

// checkUnreferenced returns an error if a foreign key refers to one of the rows with the given
// numbers.
func (t *outboxTable) checkUnreferenced(ctx context.Context, q store.Querier, numbers []int64) error {
	numbersJSON, _ := json.Marshal(numbers) // Numbers always encode.
	for _, key := range t.foreignKeys {
		query := fmt.Sprintf(`
			SELECT parent.%[1]s
			FROM %[2]s parent JOIN %[3]s child ON %[4]s
			WHERE parent.%[1]s IN (SELECT value FROM json_each(?))
			LIMIT 1`, t.quotedKey, t.quotedName, sqlcode.QuoteName(key.childTable), key.joinCondition)

		var number int64
		found, err := store.Found(q.QueryRowContext(ctx, query, string(numbersJSON)), &number)
		if err != nil {
			return fmt.Errorf("check the foreign key of the table %s: %w", key.childTable, err)
		}
		if found {
			return fmt.Errorf("the table %s refers to row %d with a foreign key; "+
				"delete the referring rows first, or set remove_rows: false", key.childTable, number)
		}
	}
	return nil
}
