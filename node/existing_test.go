package node_test

import (
	"database/sql"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/node"
	"outlog/store"
)

// appFile is a database of an application that knows nothing of outlog.
func appFile(t *testing.T, statements string) string {
	path := filepath.Join(t.TempDir(), "app.db")
	db, err := sql.Open("sqlite", path)
	require.NoError(t, err)
	_, err = db.Exec(statements)
	require.NoError(t, err)
	require.NoError(t, db.Close())
	return path
}

// schemaOf lists what a file consists of, but for what SQLite makes by itself.
func schemaOf(t *testing.T, q *sql.DB) map[string]string {
	rows, err := q.Query(`SELECT name, coalesce(sql, '') FROM sqlite_master WHERE name NOT LIKE 'sqlite_%'`)
	require.NoError(t, err)
	defer rows.Close()
	out := map[string]string{}
	for rows.Next() {
		var name, text string
		require.NoError(t, rows.Scan(&name, &text))
		out[name] = text
	}
	require.NoError(t, rows.Err())
	return out
}

// TestExistingDatabase: a node on the application's own file adds tables of its
// own and changes none of the others, nor how the file gives space back.
func TestExistingDatabase(t *testing.T) {
	path := appFile(t, effectsTable+`; CREATE TABLE goods (sku TEXT PRIMARY KEY, n INTEGER);
		CREATE INDEX goods_n ON goods (n); INSERT INTO goods VALUES ('tea', 7)`)
	before, err := sql.Open("sqlite", path)
	require.NoError(t, err)
	theirs := schemaOf(t, before)
	require.NoError(t, before.Close())

	n, _ := start(t, node.Options{DB: path}, recorder("a", "Placed"))
	waitApplied(t, n, "a", appendOne(t, n, "1", "Placed", 1).Position)
	for name, text := range schemaOf(t, n.Store().Reader()) {
		if was, ok := theirs[name]; ok {
			require.Equal(t, was, text)
			delete(theirs, name)
			continue
		}
		require.True(t, strings.HasPrefix(name, "outlog_") || strings.HasPrefix(name, "outbox"), name)
	}
	require.Empty(t, theirs)
	var goods, autoVacuum int
	require.NoError(t, n.Store().Reader().QueryRow(`SELECT (SELECT n FROM goods), auto_vacuum FROM pragma_auto_vacuum`).Scan(&goods, &autoVacuum))
	require.Equal(t, []int{7, 0}, []int{goods, autoVacuum})
	copies, err := filepath.Glob(path + ".before-migration-*")
	require.NoError(t, err)
	require.Len(t, copies, 1, "the file as it was")
}

// TestForeignOutbox: an outbox table that is not this one's is not touched.
func TestForeignOutbox(t *testing.T) {
	path := appFile(t, `CREATE TABLE outbox (id INTEGER PRIMARY KEY)`)
	_, err := node.Open(t.Context(), node.Options{DB: path})
	require.ErrorIs(t, err, store.ErrForeign)
	require.ErrorContains(t, err, "a table of its own named outbox; use another file")
}

// TestPythonAppends: another program, with another SQLite, stores an order and its event; only
// committed events are delivered.
func TestPythonAppends(t *testing.T) {
	const strictTables = "import sqlite3, sys; sys.exit(sqlite3.sqlite_version_info < (3, 37))"
	if exec.Command("python3", "-c", strictTables).Run() != nil {
		t.Skip("no python3 with SQLite 3.37 or later")
	}
	n, _ := start(t, node.Options{}, recorder("a", "Placed"))
	out, err := exec.CommandContext(t.Context(), "python3", "-c", `
import sqlite3, sys
db = sqlite3.connect(sys.argv[1], timeout=30)
db.execute("CREATE TABLE goods (id TEXT)")
def place(id):
    db.execute("BEGIN IMMEDIATE")
    db.execute("INSERT INTO goods VALUES (?)", (id,))
    db.execute("INSERT INTO outbox_append (aggregate_type, aggregate_id, type, payload) VALUES ('order', ?, 'Placed', '{\"n\":1}')", (id,))
place("kept"); db.commit()
place("lost"); db.rollback()
place("kept"); db.commit()
`, n.Store().Path()).CombinedOutput()
	require.NoError(t, err, string(out))
	require.NoError(t, n.Drain(testkit.Limited(t)))
	require.Equal(t, []string{"kept/1", "kept/2"}, effects(t, n, "a"))
	var goods int
	require.NoError(t, n.Store().Reader().QueryRow(`SELECT count(*) FROM goods`).Scan(&goods))
	require.Equal(t, 2, goods)
}
