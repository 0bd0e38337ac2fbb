// Package store provides the SQLite database that all other packages use. It has one
// writer that commits in groups, a pool of readers, migrations, and the consistency checks
// that `outlog verify` runs.
//
// # Model
//
// [DB.Update] runs a callback in a write transaction. The callbacks of concurrent callers
// share one transaction and one fsync, but each still succeeds or fails independently
// (writer.go has a diagram). Use [DB.Reader] for queries outside of a write.
//
// # Invariants, each with its guard
//
//  1. Exactly the callbacks whose Update returned nil are stored
//     (TestUpdateHostileGroup).
//  2. A Tx does nothing after its callback returned (TestTxRevoked).
//  3. No statement runs in autocommit on the writer: a transaction that SQLite
//     ended by itself is dead until the writer begins another
//     (TestUpdateHostileGroup: interrupt, OR ROLLBACK).
//  4. Callbacks cannot commit, roll back or begin (TestTransactionControlRefused).
//  5. Every setting is read back on every connection (TestPragmasReadBack).
//
// With Synchronous FULL, an Update that returns nil survives a power loss. The writer
// commits first and syncs afterwards (durable.go). If a sync fails, Update returns
// ErrNotSynced and the store accepts no more writes.
//
// Start reading at writer.go. conn.go enforces the rules for callbacks.
package store
