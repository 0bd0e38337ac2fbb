package store_test

import (
	"database/sql"
	"database/sql/driver"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"modernc.org/sqlite"

	"outlog/store"
)

// tripCount is high enough that a result is not copied for being small.
const tripCount = 10_000

const tripsSchema = `
	CREATE TABLE riders (id INTEGER PRIMARY KEY);
	CREATE TABLE trips (id INTEGER PRIMARY KEY, rider REFERENCES riders ON DELETE CASCADE, note);
	CREATE TABLE totals (id);
	CREATE TABLE resets (id);
	CREATE VIEW all_trips AS SELECT id FROM trips;
	CREATE TRIGGER reset AFTER INSERT ON resets BEGIN DELETE FROM trips; END;
	CREATE VIRTUAL TABLE notes USING fts5(note, content='trips', content_rowid='id');
	CREATE VIRTUAL TABLE words USING fts5(word);
	INSERT INTO riders VALUES (1);
	WITH RECURSIVE ids (id) AS (SELECT 1 UNION ALL SELECT id + 1 FROM ids WHERE id < 10000)
	INSERT INTO trips SELECT id, 1, 'a' FROM ids;
	INSERT INTO words SELECT note FROM trips`

// fetchedRows counts the calls of the SQL function count_fetch.
var fetchedRows atomic.Int64

func init() {
	sqlite.MustRegisterScalarFunction("count_fetch", 0, func(*sqlite.FunctionContext, []driver.Value) (driver.Value, error) {
		return fetchedRows.Add(1), nil
	})
}

// streamPast runs a query through Reader, and a write after its first row. It returns how many rows SQLite had
// produced by then, and how many the loop got.
func streamPast(t *testing.T, firstWrite, from, write string) (fetched int64, total int) {
	db := mustOpen(t, store.Options{Path: tempPath(t)})
	exec := func(tx *store.Tx, query string) error {
		_, err := tx.ExecContext(t.Context(), query)
		return err
	}
	require.NoError(t, db.Update(t.Context(), func(tx *store.Tx) error { return exec(tx, tripsSchema) }))
	fetchedRows.Store(0)

	require.NoError(t, db.Update(t.Context(), func(tx *store.Tx) error {
		if firstWrite != "" {
			require.NoError(t, exec(tx, firstWrite))
		}
		rows, err := db.Reader().Query(`SELECT count_fetch() FROM ` + from)
		require.NoError(t, err)

		total = len(scanIDs(t, rows, func(number int) {
			if number == 1 {
				require.NoError(t, exec(tx, `INSERT INTO totals VALUES (1)`))
				require.NoError(t, exec(tx, write))
				fetched = fetchedRows.Load()
			}
		}))
		return nil
	}))
	return fetched, total
}

func TestLargeResultStreams(t *testing.T) {
	for _, tc := range []struct{ name, firstWrite, write string }{
		{name: "past any write if it has begun before the first", write: `DELETE FROM trips`},
		{name: "past a write to another table", firstWrite: `DELETE FROM totals`, write: `INSERT INTO totals SELECT 2 FROM trips`},
		{name: "past a write to a search index", firstWrite: `DELETE FROM totals`, write: `INSERT INTO words VALUES ('b')`},
	} {
		t.Run(tc.name, func(t *testing.T) {
			fetched, total := streamPast(t, tc.firstWrite, "trips", tc.write)

			require.Less(t, fetched, int64(tripCount/2))
			require.Equal(t, tripCount, total)
		})
	}
}

func TestLargeResultKeepsItsRows(t *testing.T) {
	for _, tc := range []struct{ name, from, write string }{
		{"same table", `trips`, `DELETE FROM TRIPS`},
		{"view", `all_trips`, `DELETE FROM trips`},
		{"trigger", `trips`, `INSERT INTO resets VALUES (1)`},
		{"cascade", `trips`, `DELETE FROM riders`},
		{"replace", `trips`, `REPLACE INTO riders VALUES (1)`},
		{"virtual table", `notes`, `DELETE FROM trips`},
		{"shadow table", `words_content`, `DELETE FROM words`},
		{"script", `trips`, `DELETE FROM totals; DELETE FROM trips`},
		{"change of the schema", `trips`, `DROP TABLE resets`},
	} {
		t.Run(tc.name, func(t *testing.T) {
			_, total := streamPast(t, `DELETE FROM totals`, tc.from, tc.write)

			require.Equal(t, tripCount, total)
		})
	}
}

func TestConnectionWithAnOldSnapshotJoinsBeforeTheFirstWrite(t *testing.T) {
	withEachPool(t, func(t *testing.T, db *store.DB, pool *sql.DB) {
		conn, err := pool.Conn(t.Context())
		require.NoError(t, err)
		defer conn.Close()
		rows, err := conn.QueryContext(t.Context(), `SELECT name FROM sqlite_schema`)
		require.NoError(t, err)
		defer rows.Close()
		require.True(t, rows.Next())
		afterInsert(t, db, func(*store.Tx) {})

		require.NoError(t, db.Update(t.Context(), func(*store.Tx) error {
			require.Equal(t, 2, countInGoroutine(t.Context(), t, conn))
			return nil
		}))
	})
}
