// Package broker provides the NATS JetStream stream to which the log's events are
// published. It is the only package of the project that uses NATS, and implements
// relay.Publisher and consumer.Source.
//
// Most programs use it through package node.
//
// # Model
//
// A Broker runs an embedded NATS server, or connects to an external one. The embedded
// server opens no port unless Options.NATS asks for one. The Broker starts it, checks its
// health, and restarts it inside the process after a failure. Its two connections, one for
// the relay and one for the consumers, reconnect automatically. The stream is only a copy
// of the log, so a store that looks damaged is discarded, and the relay publishes its
// events again.
//
//	      start fails, or health fails
//	   ┌──────────── backoff ◄───────────┐
//	   ▼                                 │
//	starting ──► up ── watched ──────────┤
//	   │          └── ctx ends ──► stopped
//	   └── hangs ──► ErrStuck: the process must end; its next start finds the
//	                 marker, and puts the store into quarantine
//
// # Invariants
//
//  1. A message is stored only at the sequence that the relay expects, and none is
//     stored after one that was refused: TestAppendAtWrongBaseIsConflict,
//     TestTooLargeMessageLeavesExactPrefix, TestAppendAcrossRestartStoresPrefix. The
//     only exception is another client that writes in the middle of a window, and that
//     is always reported: TestIntruderInsideWindowIsConflictWithPrefix,
//     TestSecondWriterIsNoticed.
//  2. A failure counts as a refusal only if the message itself caused it. Any unknown
//     failure counts as an outage: TestFailuresByClass.
//  3. A new stream is empty and begins above every sequence used before. That also holds
//     after a restart, and if the old stream's metadata was damaged:
//     TestRecreateContinuesAboveFirstSeq, TestOldMessagesThatComeBackAreDeleted.
//  4. A start that hung or crashed is not repeated on the same store:
//     TestMarkerSendsStoreIntoQuarantine. The store's index is removed at each start,
//     because it may be wrong: TestIndexIsRemovedAtStart.
//  5. A server that no longer stores what it acknowledges is replaced:
//     TestDeletedStoreIsNoticed, TestUnansweredPublishesRestartServer. A healthy
//     one is not: TestHealthyServerIsNotRestarted.
//  6. Header values are read back byte for byte. No string can break the protocol or
//     make two different subjects equal: TestHeadersCarryAnyString,
//     TestTokensAreUnambiguous, FuzzHeaders.
//  7. A message from another client is never mistaken for a relay's:
//     TestForeignMessagesHaveNoLog, FuzzDecode.
//  8. A call ends with its context or with the server, and nothing keeps running
//     after Run: TestAppendEndsWithContext, TestFetchFailsWhileBrokerIsDown,
//     TestRunEndsWhileServerIsSilent, TestNothingIsLeftRunning.
//
// # Guarantees and non-guarantees
//
// An acknowledged message survives a crash of the process. A power loss may undo the
// messages of the last second, and the relay publishes them again at its next start.
// Consumers and mirrors store their own cursors, so the server keeps no state for them.
// Two processes must never share a store directory. The server takes no lock on it, and
// relies on the caller's lock on the database.
//
// Start reading in broker.go (Run), then server.go, health.go, publisher.go, append.go, get.go
// and reader.go. The wire format is in codec.go. The connection between a site and headquarters
// is independent of the stream, and is in hub.go and conn*.go.
package broker
