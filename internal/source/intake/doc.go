// Package intake fills a node's log from outside: from the SQLite file of an
// application, or over HTTP.
//
// # Model
//
//	source ─► follow ─► one transaction: events, ledger, cursor ─► targets
//	   ▲                                                             │
//	   └────────────── delete the rows of finished events ◄──────────┘
//
// A source has numbered rows. A number is not a row's identity: after a flush, a rebuild or
// a restore, numbers start again. Two rows are the same event if they have the same key and
// the same content, and with an integer key also the same time. README.md describes the tables and the steps.
//
// # Invariants, each with its guard
//
//  1. Each row is imported once, whatever happens to the source (TestLivesOfASource).
//  2. Events and cursor commit together (TestPlaceCommitsWithEvents).
//  3. A row that cannot be an event is held with its reason, and later rows of its
//     aggregate wait for it; other aggregates continue (TestInvalidRowHoldsItsAggregate).
//  4. A row is deleted only when a target was offered its event, that event and all earlier ones
//     of its aggregate are finished, and that is on disk (TestRowsThatNoTargetWasOffered,
//     TestRandomRemoval, TestRemovalWaitsForTheDisk).
//  5. A tenant's file that begins with another file's rows is not imported until an operator
//     accepts it (TestRandomTenants).
//
// Start reading at intake.go.
//
// # Events over HTTP
//
// PostHandler takes events as CloudEvents 1.0 from programs whose data is in no SQLite file.
//
// Such a program loses the guarantee of an outbox: its own commit and the event are two
// steps. Between them it may die, and then either the event is missing or it reports
// something that never happened. It should post after its commit, repeat until it gets an
// answer, and use the same id each time.
//
//	POST /events
//	Content-Type: application/cloudevents+json         one event
//	Content-Type: application/cloudevents-batch+json   several: all are stored, or none
//	ce-id, ce-source, …                                one event whose data is the body
//
// An event's subject, or else its partitionkey or source, is the aggregate's id, and the last part of its source the aggregate's
// type, unless the extension aggregatetype names another. Source and id identify the event.
package intake
