package store

import (
	"context"
	"database/sql"
	"database/sql/driver"
)

// OpenSQL returns a pool of ordinary connections to the same file, for code
// that wants a *sql.DB: query builders, ORMs, what sqlc generates. The caller
// closes it. Its connections have this DB's settings: a commit has survived power
// loss when it returns (Synchronous FULL), a transaction takes the write lock
// when it begins and waits BusyTimeout for it, and one that SQLite has rolled
// back by itself, for example because a statement was cancelled, refuses what
// follows with ErrTxAborted instead of storing it outside of any transaction.
//
// Subscribers are woken within 100 ms, as after commits of other programs. Update
// is faster: there, callers share a commit. Inside an Update's callback a
// write through this pool would wait for itself: it is refused with ErrNested.
func (db *DB) OpenSQL() *sql.DB {
	return sql.OpenDB(&connector{path: db.opts.Path, Connector: mustConnector(db.opts.dsn() + "?_txlock=immediate"), role: roleSQL, pragma: db.opts.pragmas(roleSQL), writer: db.writer})
}

// BeginTx begins a transaction of a reader or of OpenSQL; the writer begins its
// own.
func (k *conn) BeginTx(ctx context.Context, o driver.TxOptions) (driver.Tx, error) {
	if k.role == roleSQL && !o.ReadOnly {
		if err := k.writer.nested(); err != nil {
			return nil, err
		}
	}
	tx, err := k.sqliteConn.BeginTx(ctx, o)
	if err != nil || k.role != roleSQL {
		return tx, own(err)
	}
	k.inTx, k.dead = true, false
	return sqlTx{tx, k}, nil
}

// sqlTx is a transaction of OpenSQL. It is not committed when SQLite has ended it.
type sqlTx struct {
	driver.Tx
	conn *conn
}

func (t sqlTx) Commit() error {
	if dead := t.conn.end(); dead {
		return t.conn.aborted()
	}
	return own(t.Tx.Commit())
}

func (t sqlTx) Rollback() error {
	if dead := t.conn.end(); dead {
		return nil
	}
	return t.Tx.Rollback()
}

// transact runs a text that begins or ends a transaction, as a caller of OpenSQL may.
func (k *conn) transact(ctx context.Context, s *cachedStmt, args []driver.NamedValue) (driver.Result, error) {
	was := k.inTx
	k.inTx, k.rolledBack = s.begins, false // a rollback that the text asks for is none of SQLite's own
	r, err := s.stmt.(driver.StmtExecContext).ExecContext(ctx, args)
	if err != nil {
		k.inTx = was && !k.rolledBack // a COMMIT that is refused leaves it open
		return nil, err
	}
	k.inTx = !s.ends
	return r, nil
}

// endDead returns the error of a statement in a transaction that SQLite has rolled
// back. One that ends the transaction is the last that gets it.
func (k *conn) endDead(query string) error {
	if k.role == roleSQL && traitsOf(query).ends {
		k.end()
	}
	return k.aborted()
}
