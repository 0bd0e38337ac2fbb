package store_test

import (
	"database/sql"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/store"
)

// migrateFromOutside runs the log's migrations in a range of versions, as the service of that time did.
func migrateFromOutside(t *testing.T, path string, from, through int) {
	files, err := filepath.Glob("migrations/*.sql")
	require.NoError(t, err)
	outside(t, path, `PRAGMA journal_mode = wal`, `CREATE TABLE IF NOT EXISTS outlog_migrations (id INTEGER PRIMARY KEY, version_id, is_applied)`)
	for i, file := range files[from-1 : min(through, len(files))] {
		text, err := os.ReadFile(file)
		require.NoError(t, err)
		up, _, _ := strings.Cut(string(text), "-- +goose Down")
		outside(t, path, up, fmt.Sprintf(`INSERT INTO outlog_migrations (version_id, is_applied) VALUES (%d, 1)`, from+i))
	}
}

func TestReadersEmulateTheCurrentSchema(t *testing.T) {
	t.Parallel()
	today := filepath.Join(t.TempDir(), "outlog.db")
	require.NoError(t, os.WriteFile(today, database(t), 0o600))
	current, err := store.OpenReader(t.Context(), today)
	require.NoError(t, err)
	defer current.Close()
	queries, err := store.All(t.Context(), current.Reader(), func(r *sql.Rows, q *string) error { return r.Scan(q) },
		`SELECT 'SELECT ' || group_concat(c.name) || ' FROM ' || t.name FROM sqlite_schema t, pragma_table_info(t.name) c
			WHERE t.type = 'table' AND t.name GLOB 'outlog_*' AND t.name <> 'outlog_migrations' GROUP BY t.name
		UNION ALL SELECT 'SELECT 1 FROM ' || tbl_name || ' INDEXED BY ' || name || substr(sql, instr(sql || ' WHERE', ' WHERE'))
			FROM sqlite_schema WHERE type = 'index' AND name GLOB 'outlog_*'`)
	require.NoError(t, err)
	require.Greater(t, len(queries), 20)

	path := filepath.Join(t.TempDir(), "outlog.db")
	files, err := filepath.Glob("migrations/*.sql")
	require.NoError(t, err)
	for version := 1; version <= len(files); version++ {
		migrateFromOutside(t, path, version, version)
		if version == 1 {
			outside(t, path, `INSERT INTO outlog_parked (consumer, event_id, position, aggregate_type, aggregate_id, state, attempts, parked_at)
				VALUES ('crm', 'a', 1, 'order', '1', 'retrying', 2, 77), ('crm', 'b', 2, 'order', '1', 'blocked', 0, 78)`)
		}
		db, err := store.OpenReader(t.Context(), path)
		require.NoError(t, err)
		for _, query := range queries {
			_, err := db.Reader().Exec(query)
			require.NoError(t, err, "format %d: %s", version, query)
		}
		var failing string
		require.NoError(t, db.Reader().QueryRow(`SELECT group_concat(event_id || failing_since || cause, ' ') FROM outlog_parked`).Scan(&failing))
		require.Equal(t, "a77failed b0", failing, "format %d", version)
		_, err = db.Reader().Exec(`DELETE FROM main.outlog_parked`)
		require.ErrorContains(t, err, "readonly")
		require.NoError(t, db.Close())
	}
}

func TestReaderFollowsAMigration(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "outlog.db")
	migrateFromOutside(t, path, 1, 6)
	db, err := store.OpenReader(t.Context(), path)
	require.NoError(t, err)
	defer db.Close()
	migrateFromOutside(t, path, 7, 7)
	outside(t, path, `INSERT INTO outlog_health VALUES (1, '{}')`)
	require.Eventually(t, func() bool { return db.Reader().QueryRow(`SELECT 1 FROM outlog_health`).Scan(new(int)) == nil }, testkit.Limit, 50*time.Millisecond)
}
