package store_test

import (
	"database/sql"
	"database/sql/driver"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/store"
)

const countRows = `SELECT count(*) FROM t`

// withEachPool runs a test with each of the application's pools.
func withEachPool(t *testing.T, test func(t *testing.T, db *store.DB, pool *sql.DB)) {
	t.Run("Reader", func(t *testing.T) {
		db := openWithTable(t, store.Options{})
		test(t, db, db.Reader())
	})
	t.Run("limited Reader", func(t *testing.T) {
		db := openWithTable(t, store.Options{Readers: 2})
		test(t, db, db.Reader())
	})
	t.Run("OpenSQL", func(t *testing.T) {
		db := openWithTable(t, store.Options{})
		pool := db.OpenSQL()
		defer pool.Close()
		test(t, db, pool)
	})
}

// afterInsert runs step in a callback that has inserted the rows 1 and 2.
func afterInsert(t *testing.T, db *store.DB, step func(tx *store.Tx)) {
	require.NoError(t, db.Update(t.Context(), func(tx *store.Tx) error {
		_, err := tx.ExecContext(t.Context(), `INSERT INTO t (id) VALUES (1), (2)`)
		step(tx)
		return err
	}))
}

func scanIDs(t *testing.T, rows *sql.Rows, onRow func(id int)) (ids []int) {
	defer rows.Close()
	for rows.Next() {
		var id int
		require.NoError(t, rows.Scan(&id))
		ids = append(ids, id)
		onRow(id)
	}
	require.NoError(t, rows.Err())
	return ids
}

func TestCallbacksQueriesSeeItsWrites(t *testing.T) {
	withEachPool(t, func(t *testing.T, db *store.DB, pool *sql.DB) {
		stmt, err := pool.Prepare(countRows)
		require.NoError(t, err)
		defer stmt.Close()

		afterInsert(t, db, func(*store.Tx) {
			require.Equal(t, 2, queryValue[int](t, pool, countRows))

			var count int
			require.NoError(t, stmt.QueryRow().Scan(&count))
			require.Equal(t, 2, count, "prepared statement")

			readTx, err := pool.BeginTx(t.Context(), &sql.TxOptions{ReadOnly: true})
			require.NoError(t, err)
			require.Equal(t, 2, queryValue[int](t, readTx, countRows), "read-only transaction")
			require.NoError(t, readTx.Commit())

			counts := make(chan int)
			db.Engine().GoInside(func() { counts <- queryValue[int](t, pool, countRows) })
			require.Equal(t, 2, testkit.Receive(t, counts), "a handler's goroutine")
		})
	})
}

func TestOtherReadersSeeOnlyCommits(t *testing.T) {
	withEachPool(t, func(t *testing.T, db *store.DB, pool *sql.DB) {
		other := openWithTable(t, store.Options{})
		snapshot, err := pool.BeginTx(t.Context(), &sql.TxOptions{ReadOnly: true})
		require.NoError(t, err)
		defer snapshot.Rollback()

		hasInserted, counts := make(chan struct{}), make(chan int)
		go func() {
			<-hasInserted
			counts <- queryValue[int](t, pool, countRows)
		}()

		afterInsert(t, db, func(*store.Tx) {
			close(hasInserted)
			require.Zero(t, testkit.Receive(t, counts), "an older goroutine")

			go afterInsert(t, other, func(*store.Tx) { counts <- queryValue[int](t, pool, countRows) })
			require.Zero(t, testkit.Receive(t, counts), "a callback of another database")

			require.Zero(t, queryValue[int](t, snapshot, countRows), "a transaction that has begun earlier")
			require.Zero(t, queryValue[int](t, db.Engine().Reader(), countRows), "outlog's own reader")
		})
	})
}

func TestJoinedRowsAreASnapshot(t *testing.T) {
	const selectIDs = `SELECT id FROM t ORDER BY id`

	t.Run("a loop does not meet its own inserts", func(t *testing.T) {
		db := openWithTable(t, store.Options{})
		afterInsert(t, db, func(tx *store.Tx) {
			rows, err := db.Reader().Query(selectIDs)
			require.NoError(t, err)

			ids := scanIDs(t, rows, func(id int) {
				_, err := tx.ExecContext(t.Context(), `INSERT INTO t (id) SELECT ?1 + 10 WHERE ?1 < 100`, id)
				require.NoError(t, err)
			})

			require.Equal(t, []int{1, 2}, ids)
		})
	})

	t.Run("they outlast the callback", func(t *testing.T) {
		db := openWithTable(t, store.Options{})
		var rows *sql.Rows
		afterInsert(t, db, func(*store.Tx) {
			var err error
			rows, err = db.Reader().Query(selectIDs)
			require.NoError(t, err)
		})

		types, err := rows.ColumnTypes()
		require.NoError(t, err)
		require.Equal(t, "INTEGER", types[0].DatabaseTypeName())
		require.Equal(t, []int{1, 2}, scanIDs(t, rows, func(int) {}))
	})
}

// countValuer is an argument that runs a query.
type countValuer struct{ pool *sql.DB }

func (v countValuer) Value() (driver.Value, error) {
	var count int64
	err := v.pool.QueryRow(countRows).Scan(&count)
	return count, err
}

func TestQueriesThatCannotJoin(t *testing.T) {
	t.Run("that of a Valuer does not deadlock", func(t *testing.T) {
		db := openWithTable(t, store.Options{})
		afterInsert(t, db, func(tx *store.Tx) {
			require.NoError(t, tx.QueryRowContext(t.Context(), `SELECT ?`, countValuer{db.Reader()}).Scan(new(int)))
		})
	})

	t.Run("a temporary table stays readable", func(t *testing.T) {
		db := openWithTable(t, store.Options{})
		pool := db.OpenSQL()
		defer pool.Close()
		pool.SetMaxOpenConns(1)
		mustExec(t, pool, `CREATE TEMP TABLE rates AS SELECT 19 AS percent`)

		afterInsert(t, db, func(*store.Tx) {
			require.Equal(t, 19, queryValue[int](t, pool, `SELECT percent FROM rates`))
		})
	})

	t.Run("a write is refused", func(t *testing.T) {
		withEachPool(t, func(t *testing.T, db *store.DB, pool *sql.DB) {
			afterInsert(t, db, func(*store.Tx) {
				require.Error(t, pool.QueryRow(`DELETE FROM t RETURNING id`).Scan(new(int)))
			})
			require.Equal(t, []int{1, 2}, storedIDs(t, db))
		})
	})
}
