package store_test

import (
	"os"
	"path/filepath"
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/require"

	"outlog/store"
)

// Tools drop tables that they do not know, or some of them.
func TestPartialSchemaIsRefused(t *testing.T) {
	for _, dropped := range []string{"outlog_meta", "outlog_aggregates", "outlog_migrations"} {
		t.Run(dropped, func(t *testing.T) {
			path := newDatabaseFile(t)
			execFromOutside(t, path, "DROP TABLE "+dropped)

			_, err := store.Open(t.Context(), store.Options{Path: path})

			require.ErrorContains(t, err, "only a part of the log's schema")
			require.ErrorContains(t, err, "outbox_status")
		})
	}
}

// A table uses a collation that only the application has. Verify skips it, and Backup still copies it.
func TestTablesThatOnlyTheApplicationUnderstands(t *testing.T) {
	path := filepath.Join(t.TempDir(), "app.db")
	execFromOutside(t, path,
		`PRAGMA journal_mode = WAL`,
		`CREATE TABLE people (id INTEGER PRIMARY KEY, name TEXT)`,
		`INSERT INTO people (name) VALUES ('Ann'), ('bob')`,
		`CREATE INDEX people_by_name ON people (name)`,
		`PRAGMA writable_schema = ON`,
		`UPDATE sqlite_schema SET sql = replace(sql, 'name TEXT', 'name TEXT COLLATE LOCALIZED')`,
	)
	db := mustOpen(t, store.Options{Path: path})
	defer db.Close()

	copyPath := filepath.Join(t.TempDir(), "copy.db")
	require.NoError(t, db.Backup(t.Context(), copyPath))
	require.NoFileExists(t, copyPath+"-wal")

	for _, file := range []string{path, copyPath} {
		reader, err := store.OpenReader(t.Context(), file)
		require.NoError(t, err)
		defer reader.Close()
		names := queryValue[string](t, reader.Reader(), `SELECT group_concat(name) FROM people NOT INDEXED`)
		require.Equal(t, "Ann,bob", names)

		results, err := reader.Verify(t.Context())
		require.NoError(t, err)
		require.True(t, results[0].OK, results[0].Detail)
		require.Contains(t, results[0].Detail, "only the application can check: people")
	}
}

// As in goose, a file without a number is ignored.
func TestOnlyNumberedMigrationsNeedAnAnnotation(t *testing.T) {
	files := fstest.MapFS{
		"schema.sql":  {Data: []byte("CREATE TABLE a (b);\n")},
		"00001_a.sql": upMigration("CREATE TABLE a (b);"),
	}
	opts := store.Options{Path: tempPath(t), Migrations: appMigrations(files)}
	openAndClose(t, opts)

	files["00002_b.sql"] = &fstest.MapFile{Data: []byte("CREATE TABLE b (c);\n")}
	_, err := store.Open(t.Context(), opts)

	require.ErrorIs(t, err, store.ErrInvalidOption)
	require.ErrorContains(t, err, "00002_b.sql")
	require.ErrorContains(t, err, "-- +goose Up")
}

func TestDataSourceNameIsRefusedAndCreatesNoFile(t *testing.T) {
	t.Chdir(t.TempDir())

	for _, name := range []string{
		"file:app.db?_pragma=busy_timeout(5000)",
		"app.db?_pragma=busy_timeout(5000)",
		":memory:",
		"file::memory:?cache=shared",
	} {
		_, err := store.Open(t.Context(), store.Options{Path: name})
		require.ErrorIs(t, err, store.ErrInvalidOption, name)
	}

	created, err := os.ReadDir(".")
	require.NoError(t, err)
	require.Empty(t, created)
}

func TestExistingFileMayLookLikeADataSourceName(t *testing.T) {
	t.Chdir(t.TempDir())
	require.NoError(t, os.WriteFile("file:old.db", nil, 0o600))

	openAndClose(t, store.Options{Path: "file:old.db"})
}

// In such a database, plain SQL would store headers and ids that no consumer can read.
func TestNoLogIsCreatedInAUTF16Database(t *testing.T) {
	path := filepath.Join(t.TempDir(), "app.db")
	execFromOutside(t, path, `PRAGMA encoding = 'UTF-16'; CREATE TABLE mine (a)`)

	_, err := store.Open(t.Context(), store.Options{Path: path})

	require.ErrorIs(t, err, store.ErrForeign)
	require.ErrorContains(t, err, "UTF-16")
}

func TestNewDatabaseExplainsUnusableMigrations(t *testing.T) {
	for name, tc := range map[string]struct{ file, text, wantAdvice string }{
		"no annotation": {file: "1_a.sql", text: "CREATE TABLE a (b);", wantAdvice: "-- +goose Up"},
		"subfolder":     {file: "sql/1_a.sql", text: "-- +goose Up\nCREATE TABLE a (b);", wantAdvice: "Migrations.Dir"},
	} {
		t.Run(name, func(t *testing.T) {
			set := store.Migrations{Table: "m", FS: fstest.MapFS{tc.file: {Data: []byte(tc.text)}}}
			opts := store.Options{Path: tempPath(t), Migrations: []store.Migrations{set}}

			_, err := store.Open(t.Context(), opts)

			require.ErrorContains(t, err, tc.wantAdvice)
		})
	}
}
