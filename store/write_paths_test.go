package store_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"

	"outlog/store"
)

// writePath inserts a row into the table t in one of the ways of an application. It calls answer as soon
// as the application would tell its client that the row exists, whether it is new or not.
type writePath func(w pathWriter, id int, answer func()) error

type pathWriter struct {
	db   *store.DB
	pool *sql.DB
}

func insertSQL(id int) string { return fmt.Sprintf(`INSERT INTO t (id) VALUES (%d)`, id) }
func upsertSQL(id int) string { return insertSQL(id) + ` ON CONFLICT DO NOTHING` }

// answerIfStored answers after a success and after a duplicate, and returns any other error.
func answerIfStored(err error, answer func()) error {
	if err != nil && !store.IsConstraint(err) && !errors.Is(err, sql.ErrNoRows) {
		return err
	}
	answer()
	return nil
}

// onConn runs statements on one connection until one fails, and answers before it rolls back.
func (w pathWriter) onConn(answer func(), statements ...string) error {
	ctx := context.Background()
	conn, err := w.pool.Conn(ctx)
	if err != nil {
		return err
	}
	defer conn.Close()
	defer conn.ExecContext(ctx, "ROLLBACK")

	for _, statement := range statements {
		if _, err = conn.ExecContext(ctx, statement); err != nil {
			break
		}
	}
	return answerIfStored(err, answer)
}

// inTx runs fn in a transaction of BeginTx, and answers before it rolls back.
func (w pathWriter) inTx(answer func(), fn func(*sql.Tx) error) error {
	tx, err := w.pool.Begin()
	if err != nil {
		return err
	}
	defer tx.Rollback()
	return answerIfStored(fn(tx), answer)
}

func execAndCommit(statement string) func(*sql.Tx) error {
	return func(tx *sql.Tx) error {
		if _, err := tx.Exec(statement); err != nil {
			return err
		}
		return tx.Commit()
	}
}

var writePaths = map[string]writePath{
	"Update": func(w pathWriter, id int, answer func()) error {
		return answerIfStored(w.db.Update(context.Background(), inserting(id)), answer)
	},
	"BeginTx": func(w pathWriter, id int, answer func()) error {
		return w.inTx(answer, execAndCommit(insertSQL(id)))
	},
	"BeginTx with an upsert": func(w pathWriter, id int, answer func()) error {
		return w.inTx(answer, execAndCommit(upsertSQL(id)))
	},
	"BeginTx with a look-up": func(w pathWriter, id int, answer func()) error {
		return w.inTx(answer, func(tx *sql.Tx) error {
			if tx.QueryRow(`SELECT 1 FROM t WHERE id = ?`, id).Scan(new(int)) == nil {
				return tx.Rollback()
			}
			return execAndCommit(insertSQL(id))(tx)
		})
	},
	"BeginTx with a textual COMMIT": func(w pathWriter, id int, answer func()) error {
		return w.inTx(answer, func(tx *sql.Tx) error {
			_, err := tx.Exec(insertSQL(id) + "; COMMIT; BEGIN")
			return err
		})
	},
	"statement": func(w pathWriter, id int, answer func()) error { return w.onConn(answer, insertSQL(id)) },
	"upsert":    func(w pathWriter, id int, answer func()) error { return w.onConn(answer, upsertSQL(id)) },
	"RETURNING": func(w pathWriter, id int, answer func()) error {
		return answerIfStored(w.pool.QueryRow(insertSQL(id)+" RETURNING id").Scan(&id), answer)
	},
	"RETURNING with all rows read": func(w pathWriter, id int, answer func()) error {
		scan := func(rows *sql.Rows, id *int) error { return rows.Scan(id) }
		_, err := store.All(context.Background(), w.pool, scan, upsertSQL(id)+" RETURNING id")
		return answerIfStored(err, answer)
	},
	"Query without rows": func(w pathWriter, id int, answer func()) error {
		rows, err := w.pool.Query(insertSQL(id))
		if err == nil {
			defer rows.Close()
		}
		return answerIfStored(err, answer)
	},
	"BEGIN IMMEDIATE": func(w pathWriter, id int, answer func()) error {
		return w.onConn(answer, "BEGIN IMMEDIATE", insertSQL(id), "COMMIT")
	},
	"BEGIN": func(w pathWriter, id int, answer func()) error {
		return w.onConn(answer, "BEGIN", upsertSQL(id), "END")
	},
	"SAVEPOINT": func(w pathWriter, id int, answer func()) error {
		return w.onConn(answer, "SAVEPOINT a", upsertSQL(id), "RELEASE a")
	},
	"script": func(w pathWriter, id int, answer func()) error {
		return w.onConn(answer, "BEGIN IMMEDIATE;"+upsertSQL(id)+";COMMIT")
	},
}
