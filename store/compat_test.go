package store_test

import (
	"fmt"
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
	execFromOutside(t, path, `PRAGMA journal_mode = wal`,
		`CREATE TABLE IF NOT EXISTS outlog_migrations (id INTEGER PRIMARY KEY, version_id, is_applied)`)
	for i, file := range files[from-1 : min(through, len(files))] {
		text := readFile(t, file)
		up, _, _ := strings.Cut(string(text), "-- +goose Down")
		execFromOutside(t, path, up,
			fmt.Sprintf(`INSERT INTO outlog_migrations (version_id, is_applied) VALUES (%d, 1)`, from+i))
	}
}

// queriesOfCurrentSchema returns queries that use every column and every index of outlog's tables.
func queriesOfCurrentSchema(t *testing.T) []string {
	db, err := store.OpenReader(t.Context(), newDatabaseFile(t))
	require.NoError(t, err)
	defer db.Close()

	return queryColumn[string](t, db.Reader(), `
		SELECT 'SELECT ' || group_concat(c.name) || ' FROM ' || t.name
		FROM sqlite_schema t, pragma_table_info(t.name) c
		WHERE t.type = 'table' AND t.name GLOB 'outlog_*' AND t.name <> 'outlog_migrations' GROUP BY t.name
		UNION ALL
		SELECT 'SELECT 1 FROM ' || tbl_name || ' INDEXED BY ' || name || substr(sql, instr(sql || ' WHERE', ' WHERE'))
		FROM sqlite_schema WHERE type = 'index' AND name GLOB 'outlog_*'`)
}

func TestReadersEmulateTheCurrentSchema(t *testing.T) {
	t.Parallel()
	const parkTwoEvents = `
		INSERT INTO outlog_parked (consumer, event_id, position, aggregate_type, aggregate_id, state, attempts, parked_at)
		VALUES ('crm', 'a', 1, 'order', '1', 'retrying', 2, 77), ('crm', 'b', 2, 'order', '1', 'blocked', 0, 78)`
	const readNewerColumns = `SELECT event_id || '/' || failing_since || '/' || cause FROM outlog_parked`
	queries := queriesOfCurrentSchema(t)
	require.Greater(t, len(queries), 20, "the tables and indexes were found")

	path := tempPath(t)
	files, err := filepath.Glob("migrations/*.sql")
	require.NoError(t, err)
	for version := 1; version <= len(files); version++ {
		migrateFromOutside(t, path, version, version)
		if version == 1 {
			execFromOutside(t, path, parkTwoEvents)
		}

		db, err := store.OpenReader(t.Context(), path)
		require.NoError(t, err)
		for _, query := range queries {
			_, err := db.Reader().Exec(query)
			require.NoError(t, err, "format %d: %s", version, query)
		}

		// As in migration 3, the event that has failed gets its parked_at (77) as failing_since, and the cause
		// "failed". The blocked event keeps the defaults.
		parked := queryColumn[string](t, db.Reader(), readNewerColumns)
		require.Equal(t, []string{"a/77/failed", "b/0/"}, parked, "format %d", version)

		_, err = db.Reader().Exec(`DELETE FROM main.outlog_parked`)
		require.ErrorContains(t, err, "readonly")
		require.NoError(t, db.Close())
	}
}

func TestReaderFollowsAMigration(t *testing.T) {
	t.Parallel()
	path := tempPath(t)
	const addsHealthTable = 7
	migrateFromOutside(t, path, 1, addsHealthTable-1)
	db, err := store.OpenReader(t.Context(), path)
	require.NoError(t, err)
	defer db.Close()

	migrateFromOutside(t, path, addsHealthTable, addsHealthTable)
	execFromOutside(t, path, `INSERT INTO outlog_health VALUES (1, '{}')`)

	require.Eventually(t, func() bool {
		return db.Reader().QueryRow(`SELECT 1 FROM outlog_health`).Scan(new(int)) == nil
	}, testkit.Limit, 50*time.Millisecond)
}
