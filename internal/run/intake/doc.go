// Package intake fills a node's log from the SQLite file of an application.
//
// # Model
//
//	source ─► follow ─► one transaction: events, ledger, cursor ─► targets
//	   ▲                                                             │
//	   └────────────── delete the rows of finished events ◄──────────┘
//
// A source has numbered rows. A number is not a row's identity, because numbers start again after
// the table is emptied, rebuilt or restored. Two rows are the same event if they have the same key
// and the same content, and with an integer key also the same time. README.md describes the tables
// and the steps.
//
// # Terms
//
//   - A row's number is its primary key. Its key is the application's event_id, and its content is
//     its aggregate, type and payload.
//   - A source is either a listed file, which the settings name, or a tenant's file, which a pattern
//     matches. Its record is its row in intake_sources, and has its cursor.
//   - The ledger has the imported rows that are still in the source. The import history also has
//     the rows that were deleted since.
//   - A held row is invalid, or is blocked by an invalid row of its aggregate.
//   - A format is a version of the intake's tables. "Legacy" and "early release" refer to format 1.
//
// # Invariants, each with its guard
//
//  1. Each row is imported once, whatever happens to the source (TestLivesOfASource).
//  2. Events and cursor commit together (TestCursorCommitsWithEvents).
//  3. A row that cannot be an event is held with its reason, and later rows of its
//     aggregate wait for it; other aggregates continue (TestInvalidRowHoldsItsAggregate).
//  4. A row is deleted only when a target was offered its event, that event and all earlier ones
//     of its aggregate are finished, and that is on disk (TestRowsThatNoTargetWasOffered,
//     TestRandomRemoval, TestRemovalWaitsForTheDisk).
//  5. A tenant's file that begins with another file's rows is not imported until an operator
//     accepts it (TestRandomTenants).
//
// Start reading at intake.go, which has the main loop. import.go has the path of a new row.
package intake
