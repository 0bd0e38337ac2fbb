// Package headquarters brings the events of many sites into one log at headquarters.
//
// # Model
//
//	site: log ─► relay ─► fleet.Upstream ──question──► Headquarters ─► one transaction:
//	                ▲                    │                       events, known ids, place
//	                └──────answer────────┘
//
// fleet.Upstream is a relay.Publisher: headquarters looks like a stream that holds only its last
// message. So the relay's cursor, reconcile and parked events work as for the local stream.
// A new stream deletes nothing at headquarters: it is another log of the site.
//
// # Invariants, each with its guard
//
//  1. Each event comes in once, in order per aggregate, whatever is killed (TestKilled).
//  2. All events of both versions of a copied or restored site come in (TestCopiedNode,
//     TestRestoredNode), also after headquarters has pruned the common ones
//     (TestForgottenEventsStayKnown).
//  3. A restored headquarters gets what it lacks (TestRestoredHeadquarters).
//  4. An event of a site has the site's name from the subject, which credentials guard
//     (TestHubFiles).
//  5. Sites that catch up leave consumers their share of the writer (TestConsumersKeepUp).
//
// Start reading at take.go, and at upstream.go of package fleet.
package headquarters
