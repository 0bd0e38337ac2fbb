// Package capture makes events from the tables of an application that has no outbox. It compares
// each table with a copy in the log's database, and adds nothing to the application's file.
//
//	commit ─► walk the table in chunks ─► a hash differs ─► one transaction: events, copy, hash
//	                       └─► rows that were not seen ─► look up by key ─► deletions
//
// # Invariants, each with its guard
//
//  1. Every event is a committed state of its row, the events of a row are in order, and the
//     last one matches the table (TestRandomHistories, lives.TestCaptureLives).
//  2. An event and the copy of its row commit together (TestRandomHistories).
//  3. A row is deleted only after a look-up by its key has failed (TestRowThatMovesIsNotDeleted).
//  4. No read counts until the schema has rested for five seconds (TestRebuildMakesNoEvents).
//  5. A scan that would delete most rows stores nothing (TestMassDeletionIsHeld).
//  6. Only listed columns reach the copy or the log (TestOnlyListedColumnsAreStored).
//  7. Only the operator says that a column was renamed; values never do (TestRenamedColumns).
//
// README.md explains the chunks and what a crash leaves behind. Start reading at scan.go.
package capture
