// Package outbox implements the event log. Events are rows of the table outbox, and are
// written in the same transaction as the business rows that they describe.
//
// # Model
//
// An event's position is its rowid, which orders the log. SQLite has one writer at a time,
// so rows become visible in the order of their positions. A reader that remembers the last
// position it has seen (a cursor) therefore cannot skip an event. This is not true of
// databases with concurrent writers. Gaps between positions are normal.
//
// # Invariants and what checks them
//
//  1. An event is in the log if and only if its transaction committed
//     (TestRollbackExposesNothing).
//  2. A position is never used twice, even after all events were pruned
//     (TestSequenceOutlivesPruning; trigger outbox_after_insert).
//  3. Versions of an aggregate are contiguous from 1, even after pruning, unless
//     node.Options.Forget is set (trigger outbox_after_insert; check "contiguous versions").
//  4. Rows are never changed, and removed only up to pruned_through
//     (triggers outbox_no_update, outbox_no_delete).
//  5. Append is idempotent per event id (TestAppendSameID).
//
// Start reading at append.go.
package outbox
