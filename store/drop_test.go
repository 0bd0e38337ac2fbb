package store_test

import (
	"database/sql"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/store"
)

// openWithOrder returns a database whose order has a line, with this action for its deletion.
func openWithOrder(t *testing.T, onDelete string) (*store.DB, *sql.DB) {
	db := openWithTable(t, store.Options{})
	pool := db.OpenSQL()
	t.Cleanup(func() { require.NoError(t, pool.Close()) })

	mustExec(t, pool, `
		CREATE TABLE orders (id INTEGER PRIMARY KEY, replaces REFERENCES orders ON DELETE CASCADE);
		CREATE TABLE lines (order_id REFERENCES orders ON DELETE `+onDelete+`);
		INSERT INTO orders VALUES (1, NULL), (2, 1);
		INSERT INTO lines VALUES (1)`)
	return db, pool
}

func TestDropThatWouldCascadeIsUndone(t *testing.T) {
	const insert = `INSERT INTO t (id) VALUES (1);`

	drops := map[string]func(t *testing.T, db *store.DB, pool *sql.DB) error{
		"statement": func(t *testing.T, _ *store.DB, pool *sql.DB) error {
			_, err := pool.Exec(`DROP TABLE IF EXISTS "ORDERS"`)
			return err
		},
		"query": func(t *testing.T, _ *store.DB, pool *sql.DB) error {
			return pool.QueryRow(`DROP TABLE orders`).Scan()
		},
		"statement that was prepared earlier": func(t *testing.T, _ *store.DB, pool *sql.DB) error {
			stmt, err := pool.Prepare(`DROP TABLE orders`)
			require.NoError(t, err)
			defer stmt.Close()
			mustExec(t, pool, `DELETE FROM t`)
			_, err = stmt.Exec()
			return err
		},
		"script": func(t *testing.T, _ *store.DB, pool *sql.DB) error {
			_, err := pool.Exec(`BEGIN;` + insert + `DROP TABLE orders; COMMIT`)
			return err
		},
		"transaction that ignores the error": func(t *testing.T, _ *store.DB, pool *sql.DB) error {
			tx, err := pool.Begin()
			require.NoError(t, err)
			_, _ = tx.Exec(insert + `DROP TABLE orders`)
			return tx.Commit()
		},
		"callback that ignores the error": func(t *testing.T, db *store.DB, _ *sql.DB) error {
			return db.Update(t.Context(), func(tx *store.Tx) error {
				_, _ = tx.ExecContext(t.Context(), insert+`DROP TABLE orders`)
				require.ErrorIs(t, tx.Err(), store.ErrForeignKey)
				return nil
			})
		},
	}
	for name, drop := range drops {
		for _, onDelete := range []string{"CASCADE", "SET NULL"} {
			t.Run(name+", "+onDelete, func(t *testing.T) {
				db, pool := openWithOrder(t, onDelete)

				for range 2 {
					err := drop(t, db, pool)

					require.ErrorIs(t, err, store.ErrForeignKey)
					require.ErrorContains(t, err, "rows of lines")
				}
				require.Equal(t, 1, queryValue[int](t, pool, `SELECT count(order_id) FROM lines`))
				require.Empty(t, storedIDs(t, db))
				mustExec(t, pool, insert)
				require.NoError(t, execInUpdate(t, db, `DELETE FROM orders`), "a plain DELETE still cascades")
			})
		}
	}
}

func TestHarmlessDropsAreAllowed(t *testing.T) {
	for name, script := range map[string]string{
		"child first":               `DROP TABLE lines; DROP TABLE orders`,
		"empty child":               `DELETE FROM lines; DROP TABLE orders; DROP TABLE lines`,
		"before a cascading DELETE": `CREATE TABLE other (n); DROP TABLE other; DELETE FROM orders`,
	} {
		t.Run(name, func(t *testing.T) {
			db, _ := openWithOrder(t, "CASCADE")
			require.NoError(t, execInUpdate(t, db, script))

			_, pool := openWithOrder(t, "CASCADE")
			mustExec(t, pool, script)
		})
	}
}
