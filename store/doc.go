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
package store
