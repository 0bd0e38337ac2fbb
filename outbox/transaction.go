package outbox

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"

	"outlog/store"
)

// checkTx returns ErrTx unless tx is a transaction on the log's database. A store.Tx knows
// its store. With any other Execer it reads the log's id, which takes 10 µs. If the type has
// no method Commit, it also checks that there is a transaction.
func (l *Log) checkTx(ctx context.Context, tx Execer) error {
	switch t := tx.(type) {
	case nil:
		return fmt.Errorf("%w: it is nil", ErrTx)
	case *store.Tx:
		if !t.Of(l.db) {
			return fmt.Errorf("%w: it is of another store than %s", ErrTx, l.db.Path())
		}
		return nil
	}
	var id string
	err := tx.QueryRowContext(ctx, `SELECT log_id FROM outlog_meta`).Scan(&id)
	switch {
	case errors.Is(err, sql.ErrTxDone) || ctx.Err() != nil || store.IsUnavailable(err):
		return fmt.Errorf("look at the transaction: %w", cmp.Or(err, ctx.Err()))
	case err != nil:
		return fmt.Errorf("%w: it has no log, which is in %s: %w", ErrTx, l.db.Path(), err)
	case id != l.id:
		return fmt.Errorf("%w: it is on the database of log %s, this is %s in %s", ErrTx, id, l.id, l.db.Path())
	}
	if _, ok := tx.(interface{ Commit() error }); ok {
		return nil
	}
	in, err := inTransaction(ctx, tx)
	if err != nil {
		return err
	}
	if !in {
		return fmt.Errorf("%w: %T would commit each statement by itself; begin a transaction", ErrTx, tx)
	}
	return nil
}

// inTransaction reports whether the statements of q are in one transaction. SQLite
// forgets the setting defer_foreign_keys when a transaction ends, and outside of one
// each statement is a transaction. The caller has just read a table, so a setting that
// is on already was made in the transaction.
func inTransaction(ctx context.Context, q Execer) (in bool, err error) {
	const setting = `PRAGMA defer_foreign_keys`
	if err := q.QueryRowContext(ctx, setting).Scan(&in); err != nil {
		return in, err
	}
	if in {
		return in, nil
	}
	if _, err := q.ExecContext(ctx, setting+` = 1`); errors.Is(err, store.ErrControl) {
		return true, nil // the transaction of an Update callback, in another type
	} else if err != nil {
		return false, err
	}
	var id int
	err = errors.Join(q.QueryRowContext(ctx, `SELECT id FROM outlog_meta`).Scan(&id), q.QueryRowContext(ctx, setting).Scan(&in))
	_, off := q.ExecContext(context.WithoutCancel(ctx), setting+` = 0`)
	return in, errors.Join(err, off)
}
