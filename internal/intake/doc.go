// Package intake fills a node's log from outside: from the SQLite file of an
// application, or over HTTP.
//
// # Model
//
//	source ─► Read ─► one transaction: events, their ids, the place in the source
//	   ▲                 │
//	   └── after the place
//
// A source has numbered rows. A number is not a row's identity: after a flush, a
// rebuild or a restore numbers start again. So each row has a key, the event's
// ULID is made from it, and the ids of all events that came in are kept. The place
// names the last row taken by number and key. If the source no longer has that key
// there, it is read from its beginning, and known rows are passed over.
//
// # Invariants, each with its guard
//
//  1. Each row comes in once, whatever happens to the source (TestLivesOfASource).
//  2. Events and place commit together (TestPlaceCommitsWithEvents).
//  3. A row that cannot be an event is held with its reason, and later rows of its
//     aggregate wait for it; other aggregates go on (TestInvalidRowHoldsItsAggregate).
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
// An event's subject is the aggregate's id, and the last part of its source the aggregate's
// type, unless the extension aggregatetype names another. Source and id identify the event.
package intake
