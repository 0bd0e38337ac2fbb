package integrity

import (
	"cmp"
	"context"
	"database/sql"
	"fmt"

	"outlog/internal/base/sqlcode"
)

// AddForeignKeys checks the foreign keys too. The error is a Damage if one of outlog's own tables violates one.
func (r *Report) AddForeignKeys(ctx context.Context, q Querier) error {
	var s schema
	s.isOwn = map[string]bool{}
	if err := s.readTables(ctx, q); err != nil {
		return err
	}

	for _, table := range s.tables {
		violation, err := findOrphan(ctx, q, table)
		if NeedsApplication(err) && !s.isOwn[table] {
			continue
		}
		if err != nil {
			return err
		}

		if violation != "" && s.isOwn[table] {
			return Damage(violation)
		}
		r.Violation = cmp.Or(r.Violation, violation)
	}
	return nil
}

// findOrphan describes the first row of a table that violates a foreign key, or returns "".
func findOrphan(ctx context.Context, q Querier, table string) (violation string, err error) {
	rows, err := q.QueryContext(ctx, `PRAGMA main.foreign_key_check(`+sqlcode.QuoteName(table)+`)`)
	if err != nil {
		return "", err
	}
	defer rows.Close()
	if !rows.Next() {
		return "", rows.Err()
	}

	var child, parent string
	var rowid, keyID sql.NullInt64
	if err := rows.Scan(&child, &rowid, &parent, &keyID); err != nil {
		return "", err
	}
	return fmt.Sprintf("foreign key of %s row %d to %s is violated", child, rowid.Int64, parent), nil
}
