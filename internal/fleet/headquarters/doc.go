// Package headquarters imports the events of many sites into one event log.
//
// # Model
//
//	site: log ─► relay ─► fleet.Upstream ──request──► Headquarters ─► one transaction:
//	                ▲                                     │           events, known ids, cursor
//	                └──────────────response───────────────┘
//
// A site is a name, and a node is a process that sends events under that name. The node uploads
// into a site log, which is a row of fleet_logs with a cursor. A site gets a further log when its
// directory is copied, restored or replaced.
//
// In this package, "node" means a site's node, and "log" alone means a site log. A node's events
// come from its local log, and are imported into headquarters' event log. An "older" node,
// headquarters, schema or export is one from an earlier version of outlog.
//
// fleet.Upstream is a relay.Publisher, to which a site log looks like a stream that retains
// only its last message. So the relay's cursor, reconciliation and parked events work as they
// do for the local stream. Recreating the stream begins a new site log, and deletes nothing.
// Requests travel over external NATS servers, or over a hub that headquarters runs itself.
//
// # Invariants, each with its test
//
//  1. Each event is imported once, in order per aggregate, whatever is killed (TestKilled).
//  2. All events of both versions of a copied or restored site are imported (TestCopiedNode,
//     TestRestoredNode), even after headquarters has pruned the common ones
//     (TestForgottenEventsStayKnown).
//  3. A restored headquarters receives its missing events again (TestRestoredHeadquarters).
//  4. An event is a duplicate only if its content matches too, and a site is not current while
//     headquarters knows that it lacks an event (TestRandomFleetLives).
//  5. An event gets its site's name from the subject, which the site's token or credentials
//     guard (TestHubFiles, uplink.TestHubConfinesASite).
//  6. Nothing that a site sends makes headquarters unready (TestOneSiteIsNoOutage).
//  7. A login changes a site's state only if it uses a current or former secret of that site
//     (TestRandomFleetLives).
//  8. Sites that catch up leave consumers their share of the writer (TestRandomSharesOfTheWriter,
//     TestBacklogsWaitOutsideTheWriter).
//
// Start reading at import.go, and at upstream.go of package fleet.
package headquarters
