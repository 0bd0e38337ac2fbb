package pages_test

import (
	"database/sql"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	_ "modernc.org/sqlite"

	"outlog/internal/base/pages"
)

func TestSeekFindsTheRowsWhateverComesFirstInTheSchema(t *testing.T) {
	for _, first := range []string{`CREATE TABLE "" (x)`, `CREATE VIEW "" AS SELECT 1`, `CREATE TABLE other (x)`} {
		db, err := sql.Open("sqlite", filepath.Join(t.TempDir(), "app.db"))
		require.NoError(t, err)
		_, err = db.Exec(first + `; CREATE TABLE t (x); INSERT INTO t VALUES (1), (2)`)
		require.NoError(t, err)

		var rows int
		require.NoError(t, db.QueryRow(`SELECT count(*)`+pages.SeekFrom("t")).Scan(&rows))

		require.Equal(t, 2, rows, first)
		require.NoError(t, db.Close())
	}
}
