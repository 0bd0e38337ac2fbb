package program

import (
	"context"
	"database/sql"
	"io/fs"
	"path"
	"slices"
	"strings"

	"outlog/internal/engine/parked"
	"outlog/store"
)

// compareTables reports whether a database has all tables of a migration set, unchanged, and whether it
// has no other tables of an application.
func compareTables(ctx context.Context, db store.Querier, set store.Migrations) (hasAll, hasExactly bool, err error) {
	hasRun, err := parked.HasTable(ctx, db, set.Table)
	if err != nil {
		return false, false, err
	}
	if !hasRun {
		return false, false, nil
	}

	expected, err := tablesAfter(ctx, set)
	if err != nil {
		return false, false, err
	}
	actual, err := applicationTables(ctx, db, set)
	if err != nil {
		return false, false, err
	}

	isMissing := func(table string) bool { return !slices.Contains(actual, table) }
	return !slices.ContainsFunc(expected, isMissing), slices.Equal(expected, actual), nil
}

// tablesAfter runs a migration set in memory, and returns its tables.
func tablesAfter(ctx context.Context, set store.Migrations) ([]string, error) {
	db, err := sql.Open("sqlite", ":memory:")
	if err != nil {
		return nil, err
	}
	defer db.Close()
	db.SetMaxOpenConns(1) // Each connection would have its own database.

	names, err := fs.Glob(set.FS, path.Join(set.Dir, "*.sql"))
	if err != nil {
		return nil, err
	}
	for _, name := range names {
		text, err := fs.ReadFile(set.FS, name)
		if err != nil {
			return nil, err
		}
		upSection, _, _ := strings.Cut(string(text), "-- +goose Down")
		if _, err := db.ExecContext(ctx, upSection); err != nil {
			return nil, err
		}
	}
	return applicationTables(ctx, db, set)
}

// applicationTables describes each table by its name and its columns. It leaves out those of outlog,
// SQLite and Litestream, and the set's own record.
func applicationTables(ctx context.Context, db store.Querier, set store.Migrations) ([]string, error) {
	// A virtual table has no root page, and only the application may be able to read its columns.
	const query = `
		SELECT t.name || iif(t.rootpage = 0, '',
			(SELECT json_group_array(c.name || ' ' || c.type) FROM pragma_table_info(t.name) c))
		FROM main.sqlite_schema t
		WHERE t.type = 'table' AND t.name NOT IN ('outbox', ?)
			AND t.name NOT GLOB 'outlog_*' AND t.name NOT GLOB 'fleet_*'
			AND t.name NOT GLOB 'sqlite_*' AND t.name NOT GLOB '_litestream_*'
		ORDER BY t.name`

	scan := func(rows *sql.Rows, table *string) error { return rows.Scan(table) }
	return store.All(ctx, db, scan, query, set.Table)
}
