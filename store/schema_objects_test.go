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

func schemaTexts(t *testing.T, q store.Querier, query string) []string {
	all, err := store.All(t.Context(), q, func(r *sql.Rows, text *string) error { return r.Scan(text) }, query)
	require.NoError(t, err)
	return all
}

// TestDroppedObjectsAreRestored: whatever version a database has when a tool drops its views and triggers,
// Open ends with the schema of an untouched one.
func TestDroppedObjectsAreRestored(t *testing.T) {
	const objects = `SELECT sql FROM sqlite_schema WHERE type IN ('view', 'trigger') ORDER BY name`
	intake := store.Migrations{Table: "intake_migrations", FS: os.DirFS("../internal/source/intake/migrations")}
	open := func(path string) (schema []string, log *testkit.Lines) {
		log = &testkit.Lines{}
		db, err := store.Open(t.Context(), store.Options{Path: path, Synchronous: "NORMAL", Logger: log.Logger(), Migrations: []store.Migrations{intake}})
		require.NoError(t, err)
		defer db.Close()
		return schemaTexts(t, db.Reader(), objects), log
	}
	drop := func(db *sql.DB) int {
		statements := schemaTexts(t, db, `SELECT 'DROP ' || type || ' ' || name FROM sqlite_schema WHERE type IN ('view', 'trigger') ORDER BY type`)
		for _, s := range statements {
			_, err := db.Exec(s)
			require.NoError(t, err)
		}
		return len(statements)
	}
	want, log := open(filepath.Join(t.TempDir(), "new.db"))
	require.Zero(t, log.With("restored"))

	files, err := filepath.Glob("migrations/*.sql")
	require.NoError(t, err)
	for _, file := range testkit.Sized([]string{files[0], files[len(files)-1]}, files) {
		version, err := goose.NumericComponent(file)
		require.NoError(t, err)
		path := filepath.Join(t.TempDir(), "old.db")
		tool, err := sql.Open("sqlite", path+"?_pragma=synchronous(off)")
		require.NoError(t, err)
		p, err := goose.NewProvider(goose.DialectSQLite3, tool, os.DirFS("migrations"), goose.WithTableName("outlog_migrations"), goose.WithDisableGlobalRegistry(true))
		require.NoError(t, err)
		_, err = p.UpTo(t.Context(), version)
		require.NoError(t, err)
		for range 2 { // the second time, all sets have run
			dropped := drop(tool)
			got, log := open(path)
			require.Equal(t, want, got, file)
			require.Equal(t, dropped, log.With("is restored"), file)
		}
		require.NoError(t, tool.Close())
	}
}

// TestApplicationsMigrationLeavesDamage: Open restores a trigger that it drops, and warns of a key that it breaks.
func TestApplicationsMigrationLeavesDamage(t *testing.T) {
	files := fstest.MapFS{"1_a.sql": {Data: []byte(`-- +goose up
		DROP VIEW outbox_append;
		CREATE TABLE orders (id INTEGER PRIMARY KEY);
		CREATE TABLE lines (order_id INTEGER REFERENCES orders);
		ALTER TABLE orders RENAME TO old;
		CREATE TABLE orders (id INTEGER PRIMARY KEY, note TEXT);
		DROP TABLE old;`)}}
	var log testkit.Lines
	db, err := store.Open(t.Context(), store.Options{Path: filepath.Join(t.TempDir(), "app.db"), Logger: log.Logger(), Migrations: []store.Migrations{{Table: "m", FS: files}}})
	require.NoError(t, err)
	defer db.Close()
	require.Equal(t, 1, log.With("lines refers to old"))
	require.NoError(t, db.Update(t.Context(), func(tx *store.Tx) error {
		_, err := tx.ExecContext(t.Context(), `INSERT INTO outbox_append (aggregate_type, aggregate_id, type, payload) VALUES ('order', '1', 'Placed', '1')`)
		return err
	}))
}
