package store_test

import (
	"database/sql"
	"os"
	"path/filepath"
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/require"

	"outlog/store"
)

// outside changes a database as another program does.
func outside(t *testing.T, path string, queries ...string) {
	db, err := sql.Open("sqlite", path)
	require.NoError(t, err)
	defer db.Close()
	for _, q := range queries {
		_, err := db.Exec(q)
		require.NoError(t, err, q)
	}
}

// TestPartialSchemaIsRefused: tools drop tables that they do not know, or some of them.
func TestPartialSchemaIsRefused(t *testing.T) {
	for _, dropped := range []string{"outlog_meta", "outlog_aggregates", "outlog_migrations"} {
		path := filepath.Join(t.TempDir(), "outlog.db")
		require.NoError(t, os.WriteFile(path, database(t), 0o600))
		outside(t, path, "DROP TABLE "+dropped)
		_, err := store.Open(t.Context(), store.Options{Path: path})
		require.ErrorContains(t, err, "only a part of the log's schema", dropped)
		require.ErrorContains(t, err, "outbox_status")
	}
}

// TestTablesThatOnlyTheApplicationUnderstands: their collation is known in its program
// alone. The rest is checked, and all is copied, before a migration too.
func TestTablesThatOnlyTheApplicationUnderstands(t *testing.T) {
	path := filepath.Join(t.TempDir(), "app.db")
	outside(t, path, `PRAGMA journal_mode = WAL`, `CREATE TABLE people (id INTEGER PRIMARY KEY, name TEXT)`, `INSERT INTO people (name) VALUES ('Ann'), ('bob')`,
		`CREATE INDEX people_by_name ON people (name)`,
		`PRAGMA writable_schema = ON`, `UPDATE sqlite_schema SET sql = replace(sql, 'name TEXT', 'name TEXT COLLATE LOCALIZED')`)
	db, err := store.Open(t.Context(), store.Options{Path: path})
	require.NoError(t, err)
	defer db.Close()
	to := filepath.Join(t.TempDir(), "copy.db")
	require.NoError(t, db.Backup(t.Context(), to))
	require.NoFileExists(t, to+"-wal")
	for _, file := range []string{path, to} {
		reader, err := store.OpenReader(t.Context(), file)
		require.NoError(t, err)
		defer reader.Close()
		var names string
		require.NoError(t, reader.Reader().QueryRow(`SELECT group_concat(name) FROM people NOT INDEXED`).Scan(&names))
		require.Equal(t, "Ann,bob", names)
		results, err := reader.Verify(t.Context())
		require.NoError(t, err)
		require.True(t, results[0].OK, results[0].Detail)
		require.Contains(t, results[0].Detail, "only the application can check: people")
	}
}

// TestOlderDatabase: an older service may still run beside a newer program's commands.
func TestOlderDatabase(t *testing.T) {
	path := filepath.Join(t.TempDir(), "outlog.db")
	require.NoError(t, os.WriteFile(path, database(t), 0o600))
	outside(t, path, "DELETE FROM outlog_migrations WHERE version_id > 1")
	db, err := store.OpenReader(t.Context(), path)
	require.NoError(t, err)
	require.NoError(t, db.Close())
	outside(t, path, "CREATE TABLE m (version_id, is_applied)")
	set := store.Migrations{Table: "m", FS: fstest.MapFS{"00001_a.sql": {Data: []byte("-- +goose Up\nCREATE TABLE a (b);\n")}}}
	_, err = store.OpenReader(t.Context(), path, set)
	require.ErrorIs(t, err, store.ErrOlder)
	require.NotContains(t, err.Error(), store.ErrForeign.Error())
}

// TestMigrationFiles: files without a number may lie beside the others, as goose has it.
// One that lacks its mark is named, with the line that is missing.
func TestMigrationFiles(t *testing.T) {
	files := fstest.MapFS{"schema.sql": {Data: []byte("CREATE TABLE a (b);\n")}, "00001_a.sql": {Data: []byte("-- +goose Up\nCREATE TABLE a (b);\n")}}
	o := store.Options{Path: filepath.Join(t.TempDir(), "x.db"), Migrations: []store.Migrations{{Table: "m", FS: files}}}
	db, err := store.Open(t.Context(), o)
	require.NoError(t, err)
	require.NoError(t, db.Close())
	files["00002_b.sql"] = &fstest.MapFile{Data: []byte("CREATE TABLE b (c);\n")}
	_, err = store.Open(t.Context(), o)
	require.ErrorIs(t, err, store.ErrInvalidOption)
	require.ErrorContains(t, err, "00002_b.sql")
	require.ErrorContains(t, err, "-- +goose Up")
}

// TestDataSourceNames: what SQL drivers take for a database is no file name, and leaves
// no file.
func TestDataSourceNames(t *testing.T) {
	t.Chdir(t.TempDir())
	for _, name := range []string{"file:app.db?_pragma=busy_timeout(5000)", "app.db?_pragma=busy_timeout(5000)", ":memory:", "file::memory:?cache=shared"} {
		_, err := store.Open(t.Context(), store.Options{Path: name})
		require.ErrorIs(t, err, store.ErrInvalidOption, name)
	}
	left, err := os.ReadDir(".")
	require.NoError(t, err)
	require.Empty(t, left)
	require.NoError(t, os.WriteFile("file:old.db", nil, 0o600))
	db, err := store.Open(t.Context(), store.Options{Path: "file:old.db"})
	require.NoError(t, err, "there is such a file")
	require.NoError(t, db.Close())
}

// TestUTF16: plain SQL would store headers and ids that no consumer can read. A database
// that has a log is opened.
func TestUTF16(t *testing.T) {
	path := filepath.Join(t.TempDir(), "app.db")
	outside(t, path, `PRAGMA encoding = 'UTF-16'; CREATE TABLE mine (a)`)
	_, err := store.Open(t.Context(), store.Options{Path: path})
	require.ErrorIs(t, err, store.ErrForeign)
	require.ErrorContains(t, err, "UTF-16")
}

// database returns the content of a database with a log.
func database(t *testing.T) []byte {
	path := filepath.Join(t.TempDir(), "outlog.db")
	db, err := store.Open(t.Context(), store.Options{Path: path})
	require.NoError(t, err)
	require.Empty(t, db.Risks())
	require.NoError(t, db.Close())
	content, err := os.ReadFile(path)
	require.NoError(t, err)
	return content
}

func TestNewDatabaseExplainsUnusableMigrations(t *testing.T) {
	for name, c := range map[string]struct{ file, text, wantAdvice string }{
		"no annotation": {"1_a.sql", "CREATE TABLE a (b);", "-- +goose Up"},
		"subfolder":     {"sql/1_a.sql", "-- +goose Up\nCREATE TABLE a (b);", "Migrations.Dir"},
	} {
		t.Run(name, func(t *testing.T) {
			set := store.Migrations{Table: "m", FS: fstest.MapFS{c.file: {Data: []byte(c.text)}}}
			opts := store.Options{Path: filepath.Join(t.TempDir(), "outlog.db"), Migrations: []store.Migrations{set}}

			_, err := store.Open(t.Context(), opts)
			require.ErrorContains(t, err, c.wantAdvice)
		})
	}
}
