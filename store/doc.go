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
// # Invariants and what checks them
//
//  1. A callback runs at most once. Its changes are stored if its Update returned nil or
//     ErrNotSynced, and undone after any other error (TestUpdateHostileGroup).
//  2. A Tx does nothing after its callback returned (TestTxRevoked).
//  3. The writer never runs a statement outside of a transaction. After SQLite has
//     rolled one back by itself, statements fail until the writer begins the next
//     (TestUpdateHostileGroup: interrupt, OR ROLLBACK).
//  4. Callbacks cannot commit, roll back or begin (TestTransactionControlRefused).
//  5. Each connection verifies that SQLite has accepted its settings
//     (TestPragmasReadBack).
//  6. A callback's error is returned only when all that it could see is as durable as a
//     success would be (TestPowerCutKeepsWhatCallsHaveSeen).
//
// With Synchronous FULL, an Update that returns nil survives a power loss. The writer
// commits first and syncs afterwards (durable.go). If a sync fails, Update returns
// ErrNotSynced and the store accepts no more writes.
//
// Start reading at writer.go. conn.go enforces the rules for callbacks.
package store
