// Package capture is change data capture for an application that has no outbox. It compares each
// table with a copy in the log's database, and turns the differences into events. It adds nothing
// to the application's file.
//
//	commit ─► pages that differ ─► their spans of rows ─► one transaction: events and copy
//	                                    └─► missing rows ─► guard ─► look up by key ─► deletions
//
// # Invariants and their tests
//
//  1. Every event is a committed state of its row, the events of a row are in order, and the
//     last one matches the table (TestRandomHistories, simulation.TestCaptureLives).
//  2. An event and the copy of its row commit together (TestRandomHistories).
//  3. A row is deleted only if a lookup by its key finds nothing (TestRowThatMovesIsNotDeleted).
//  4. No row is read until the schema has been stable for five seconds (TestRebuildMakesNoEvents).
//  5. The deletion of most rows waits for an operator (TestMassDeletionIsHeld, TestEmptiedFileIsHeld).
//  6. Only listed columns and selected rows reach the copy or the log
//     (TestOnlyListedColumnsAreStored, TestWhere).
//  7. A renamed column is declared by the operator, and never inferred from its values
//     (TestRenamedColumns, TestDroppedColumn).
//  8. A table never waits for another table's scan (TestLargeTableDoesNotDelayASmallOne).
//
// README.md explains the scan and what a crash leaves behind. Start reading at scan.go.
package capture
