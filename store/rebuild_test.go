package store_test

import (
	"fmt"
	"path/filepath"
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/store"
)

// TestMigrationThatDoesNotRunIsReported, by an error or a warning.
func TestMigrationThatDoesNotRunIsReported(t *testing.T) {
	file := func(text string) *fstest.MapFile { return &fstest.MapFile{Data: []byte("-- +goose Up\n" + text)} }
	set := func(files fstest.MapFS) store.Migrations { return store.Migrations{Table: "m", FS: files} }
	good := file("SELECT 1;")
	for want, sets := range map[string][]store.Migrations{
		"Migrations.FS":                    {{Table: "m"}},
		"[00002-x.sql 00003_x.SQL]":        {set(fstest.MapFS{"1_a.sql": good, "00002-x.sql": good, "00003_x.SQL": good, "README": good})},
		"the same Table":                   {set(fstest.MapFS{"1_a.sql": good}), set(fstest.MapFS{"1_b.sql": good})},
		"1_a.sql has BEGIN without COMMIT": {set(fstest.MapFS{"1_a.sql": file("-- +goose NO TRANSACTION\nBEGIN;\nCREATE TABLE t (x);")})},
	} {
		var log testkit.Lines
		db, err := store.Open(t.Context(), store.Options{Path: filepath.Join(t.TempDir(), "app.db"), Migrations: sets, Logger: log.Logger()})
		if err == nil {
			require.NoError(t, db.Close())
		}
		require.Contains(t, fmt.Sprint(err, log.String()), want)
	}
}

// TestMigrationsAndForeignKeys: rows that refer to a rebuilt table stay, a plain DELETE cascades, and a
// migration that breaks a key is undone.
func TestMigrationsAndForeignKeys(t *testing.T) {
	const (
		schema = `CREATE TABLE orders (id INTEGER PRIMARY KEY);
			CREATE TABLE lines (order_id INTEGER REFERENCES orders ON DELETE CASCADE);
			INSERT INTO orders VALUES (1), (2);
			INSERT INTO lines VALUES (1), (1), (2);`
		rebuild = `CREATE TABLE new (id INTEGER PRIMARY KEY, note TEXT);
			INSERT INTO new (id) SELECT id FROM orders;
			drop /* the old one */ table orders;
			ALTER TABLE new RENAME TO orders;`
		remove        = "DELETE FROM orders WHERE id = 1;\n"
		noTransaction = "-- +goose NO TRANSACTION\n"
	)
	for name, c := range map[string]struct {
		files   []string
		outside string // runs without foreign keys, before the files
		lines   int
		err     error
	}{
		"rebuild":                       {files: []string{rebuild}, lines: 3},
		"rebuild without a transaction": {files: []string{noTransaction + rebuild}, lines: 3},
		"rebuild next to an orphan":     {files: []string{rebuild}, outside: `INSERT INTO lines VALUES (9)`, lines: 4},
		"rebuild next to an unfit key":  {files: []string{rebuild}, outside: `CREATE TABLE odd (x REFERENCES lines (order_id))`, lines: 3},
		"pragma":                        {files: []string{"PRAGMA foreign_keys=OFF;\n" + remove + "INSERT INTO orders VALUES (1);"}, lines: 3},
		"delete":                        {files: []string{remove + "SELECT 'DROP TABLE';\n-- +goose Down\nDROP TABLE orders;"}, lines: 1},
		"delete between rebuilds":       {files: []string{rebuild, remove, rebuild}, lines: 1},
		"rebuild that loses a row":      {files: []string{remove + rebuild}, lines: 3, err: store.ErrForeignKey},
		"drop":                          {files: []string{"DROP TABLE orders;"}, lines: 3, err: store.ErrForeignKey},
	} {
		t.Run(name, func(t *testing.T) {
			files := fstest.MapFS{"1_schema.sql": {Data: []byte("-- +goose Up\n" + schema)}}
			o := store.Options{Path: filepath.Join(t.TempDir(), "app.db"), Synchronous: "NORMAL", Migrations: []store.Migrations{{Table: "app_migrations", FS: files}}}
			db, err := store.Open(t.Context(), o)
			require.NoError(t, err)
			require.NoError(t, db.Close())
			if c.outside != "" {
				outside(t, o.Path, c.outside)
			}
			for i, text := range c.files {
				files[fmt.Sprint(i+2, "_change.sql")] = &fstest.MapFile{Data: []byte("-- +goose Up\n" + text)}
			}
			db, err = store.Open(t.Context(), o)
			require.ErrorIs(t, err, c.err)
			if err == nil {
				require.NoError(t, db.Close())
			}

			db, err = store.OpenReader(t.Context(), o.Path)
			require.NoError(t, err)
			defer db.Close()
			var lines, orders int
			require.NoError(t, db.Reader().QueryRow(`SELECT count(*), (SELECT count(*) FROM orders) FROM lines`).Scan(&lines, &orders))
			require.Equal(t, c.lines, lines)
			if c.err != nil {
				require.Equal(t, 2, orders, "the migration is undone")
			}
		})
	}
}
