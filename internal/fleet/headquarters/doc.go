// Package headquarters imports the events of many sites into one log.
//
// # Model
//
//	site: log ─► relay ─► fleet.Upstream ──request──► Headquarters ─► one transaction:
//	                ▲                                     │           events, known ids, cursor
//	                └──────────────response───────────────┘
//
// fleet.Upstream is a relay.Publisher: headquarters looks like a stream that holds only its last
// message. So the relay's cursor, reconcile and parked events work as they do for the local
// stream. A new stream deletes nothing at headquarters; it is another log of the site. Requests
// travel over external NATS servers, or over a hub that headquarters runs itself.
//
// # Invariants, each with its test
//
//  1. Each event is imported once, in order per aggregate, whatever is killed (TestKilled).
//  2. All events of both versions of a copied or restored site are imported (TestCopiedNode,
//     TestRestoredNode), even after headquarters has pruned the common ones
//     (TestForgottenEventsStayKnown).
//  3. A restored headquarters gets what it lacks (TestRestoredHeadquarters).
//  4. An event is a repeat only if its content matches too, and a site is not current while
//     headquarters knows that it lacks an event (TestRandomFleetLives).
//  5. An event gets its site's name from the subject, which the site's token or credentials
//     guard (TestHubFiles, broker.TestHubConfinesASite).
//  6. Nothing that a site sends makes headquarters unready (TestOneSiteIsNoOutage).
//  7. Only a secret that a site once had changes its state at the hub (TestRandomFleetLives).
//  8. Sites that catch up leave consumers their share of the writer (TestRandomSharesOfTheWriter,
//     TestBacklogsWaitOutsideTheWriter).
//
// Start reading at take.go, and at upstream.go of package fleet.
package headquarters
