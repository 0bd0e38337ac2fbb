// Package store is the SQLite database that holds your tables and the event log. It has one writer,
// a pool of readers, and migrations.
//
//	err := n.Update(ctx, func(tx *store.Tx) error {
//		_, err := tx.ExecContext(ctx, `UPDATE stock SET qty = qty - 1 WHERE sku = ?`, sku)
//		return err // An error rolls the transaction back.
//	})
//
// Most programs need only these names:
//
//   - [Migrations] holds the SQL files that create your tables.
//   - [DB.Update] runs a callback once, in a write transaction. Concurrent callers share a commit, but
//     each succeeds or fails independently. By default, a success survives a power cut.
//   - [Tx] is that transaction. It is valid only until the callback returns.
//   - [DB.Reader] is for queries outside of a write.
//   - [DB.OpenSQL] returns a *sql.DB that can write, for an ORM or for existing code.
//   - [IsUnavailable] tells a full disk or a closed database from a mistake in your SQL.
//
// Package node opens the database, so programs rarely need [Open]. README.md explains how an Update is
// committed.
//
// # When a shared transaction fails
//
// SQLite can abort the whole transaction that concurrent callers of Update share: on a full disk, after an I/O
// error, or at a conflict in the program's first OR ROLLBACK. Update then returns [ErrTxAborted] or the error of
// the commit, and has stored nothing, so you can retry. Once outlog has seen a ROLLBACK clause in a statement or
// in your schema, each callback gets a transaction of its own, which is slower.
//
// Update returns only after the later callbacks in its transaction have run, even if yours has failed. If one of
// them waits for a lock that you hold around Update, both wait forever. A panic in a callback affects no other
// caller, except that one in a sql.Scanner makes database/sql hang.
//
// An Update of a second node inside a callback commits by itself, and returns [ErrNested] if it has to wait 50 ms.
// Append an event instead, and write to the other node in a Do handler.
//
// # Reads in a callback
//
// A pool of your own, a driver.Valuer, and a read transaction that has begun earlier see only commits.
//
// The rows of a query stay as they were when it began. If it began after a write in the shared transaction, its
// remaining rows are copied into memory when the callback returns, or before a write that may change them. That is
// a write to a table that it reads, a script, a savepoint, a change of the schema, or any write if it reads a
// virtual table. So to update the table that a large loop reads, page by its key.
//
// # Goroutines in a callback
//
// A goroutine that a callback or an Apply handler starts reads like the callback, until that returns. So does any
// goroutine that has the context of a running handler. Other goroutines, such as those of a worker pool, see only
// commits. outlog recognises a callback's goroutines by the profiler labels that they inherit. If a callback sets
// labels, as pprof.Do and some tracers do, the goroutines that it starts afterwards must read through tx.
//
// A goroutine's write that bypasses tx waits for the callback, so the callback must not wait for it. For work that
// outlives a handler, pass context.WithoutCancel(ctx): its reads see only commits, and its writes wait for their
// turn.
//
// # ANALYZE
//
// Analyze only your own tables, as in ANALYZE orders. A plain ANALYZE or PRAGMA optimize also covers outlog's,
// which slows it down until the node deletes the harmful statistics, within a minute. Run a PRAGMA through
// [DB.OpenSQL], because Update refuses it.
package store
