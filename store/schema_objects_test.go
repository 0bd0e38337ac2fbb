package store_test

import (
	"database/sql"
	"os"
	"path/filepath"
	"testing"
	"testing/fstest"

	"github.com/pressly/goose/v3"
	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/store"
)

// Whatever version a database has when a tool drops its views and triggers,
// Open ends with the schema of an untouched one.
func TestDroppedObjectsAreRestored(t *testing.T) {
	const objects = `SELECT sql FROM sqlite_schema WHERE type IN ('view', 'trigger') ORDER BY name`
	intake := store.Migrations{Table: "intake_migrations", FS: os.DirFS("../internal/run/intake/migrations")}
	schemaAfterOpen := func(path string) (schema []string, log *testkit.Lines) {
		log = &testkit.Lines{}
		db := mustOpen(t, store.Options{
			Path:        path,
			Synchronous: "NORMAL",
			Logger:      log.Logger(),
			Migrations:  []store.Migrations{intake},
		})
		defer db.Close()
		return queryColumn[string](t, db.Reader(), objects), log
	}
	dropViewsAndTriggers := func(db *sql.DB) int {
		statements := queryColumn[string](t, db,
			`SELECT 'DROP ' || type || ' ' || name FROM sqlite_schema WHERE type IN ('view', 'trigger') ORDER BY type`)
		for _, statement := range statements {
			mustExec(t, db, statement)
		}
		return len(statements)
	}

	want, log := schemaAfterOpen(tempPath(t))
	require.Zero(t, log.With("restored"))

	files, err := filepath.Glob("migrations/*.sql")
	require.NoError(t, err)
	for _, file := range testkit.Sized([]string{files[0], files[len(files)-1]}, files) {
		version, err := goose.NumericComponent(file)
		require.NoError(t, err)
		path := filepath.Join(t.TempDir(), "old.db")
		tool, err := sql.Open("sqlite", path+"?_pragma=synchronous(off)")
		require.NoError(t, err)
		provider, err := goose.NewProvider(goose.DialectSQLite3, tool, os.DirFS("migrations"),
			goose.WithTableName("outlog_migrations"), goose.WithDisableGlobalRegistry(true))
		require.NoError(t, err)
		_, err = provider.UpTo(t.Context(), version)
		require.NoError(t, err)

		for range 2 { // the second time, all migrations have run
			dropped := dropViewsAndTriggers(tool)

			got, log := schemaAfterOpen(path)

			require.Equal(t, want, got, file)
			require.Equal(t, dropped, log.With("is restored"), file)
		}
		require.NoError(t, tool.Close())
	}
}

// Open restores a view that the migration drops, and warns of a foreign key that it breaks.
func TestApplicationsMigrationLeavesDamage(t *testing.T) {
	files := fstest.MapFS{"1_a.sql": {Data: []byte(`-- +goose up
		DROP VIEW outbox_append;
		CREATE TABLE orders (id INTEGER PRIMARY KEY);
		CREATE TABLE lines (order_id INTEGER REFERENCES orders);
		ALTER TABLE orders RENAME TO old;
		CREATE TABLE orders (id INTEGER PRIMARY KEY, note TEXT);
		DROP TABLE old;`)}}
	var log testkit.Lines

	db := mustOpen(t, store.Options{
		Path:       filepath.Join(t.TempDir(), "app.db"),
		Logger:     log.Logger(),
		Migrations: []store.Migrations{{Table: "m", FS: files}},
	})
	defer db.Close()

	require.Equal(t, 1, log.With("lines refers to old"))
	require.NoError(t, execInUpdate(t, db,
		`INSERT INTO outbox_append (aggregate_type, aggregate_id, type, payload) VALUES ('order', '1', 'Placed', '1')`))
}
