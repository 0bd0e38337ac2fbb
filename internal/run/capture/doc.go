// Package capture is change data capture for an application that has no outbox. It compares each
// table with a copy in the log's database, and turns the differences into events. It adds nothing
// to the application's file.
//
//	commit ─► pages that differ ─► their spans of rows ─► one transaction: events and copy
//	                                    └─► missing rows ─► guard ─► look up by key ─► deletions
//
// # Terms
//
//   - The copy has the last known values of each captured row, and a scan compares the table with it.
//   - A row's position is its place in the table's own order, usually its rowid. It has nothing to
//     do with a position in the log. A span is a range of such positions.
//   - A layout is the list of columns with which a row of the copy was stored.
//   - A missing row is a row of the copy that has left its position. It was deleted or has moved.
//   - The baseline is the copy's size before rows went missing. If most are gone, their deletions
//     are held: they wait until an operator accepts them.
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
