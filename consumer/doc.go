// Package consumer passes the events of a log to handlers. Each event is applied once, and
// the events of an aggregate are applied in order.
//
// # Model
//
// A consumer reads events from the log, after its own cursor. A delivery from the stream
// only wakes it up. So a message that is not in the log is never applied, whatever the
// stream contains. If the stream is down, the consumer keeps working, and is woken by each
// commit instead.
//
// A batch is one transaction, in which the handlers' effects, the inbox rows and the
// cursor commit together. The inbox is the table that records which events a consumer has
// applied. Deliveries are acknowledged only after the commit.
//
// An event that fails is parked: it gets a row that schedules its retry. An event counts as
// applied if it is not parked, and it either has an inbox row or the cursor is past it.
//
// # Invariants and what checks them
//
//  1. The cursor is past an event only if it is applied, parked, discarded, left
//     out by a reset, or of a type without a route (check "consumers agree").
//  2. An event with an inbox row is never handled again (TestRedeliveryIsNotASecondEffect).
//  3. While an event is parked, no later event of its aggregate is handled
//     (TestParkedAggregateWaitsInOrder, TestMixedRoutesKeepOrder).
//  4. A batch commits only if the consumer's row in the database has not changed since
//     the batch was read (TestTwoInstancesApplyOnce, TestStaleBatchIsNotApplied).
//  5. Only deliveries that are finished are acked (TestAckComesAfterCommit).
//  6. Only a handler's own failure counts as an attempt. Outages, database errors,
//     stops and crashes do not (TestOutageInTheMiddleOfABatch,
//     TestHiddenDatabaseErrorUsesNoAttempt, TestStopCountsNoAttempt).
//  7. An event that is marked as running, but that this run is not handling, becomes
//     due again within Options.Poll (TestCommitThatReportsAnErrorLeavesNothingRunning).
//  8. Crashes make an event dead only if the process has crashed three times while that
//     event ran alone (TestLongDoHandlerIsNotBlamedForCrashes, TestEventThatEndsTheProcessIsIsolated).
//
// TestModel checks all of these invariants with random histories, and TestScheduleModel
// checks the rules of scheduling.
//
// # Where to start
//
// The ordinary path is loop.go, which waits, plans a batch, commits it and acknowledges, and then
// batch.go, which has the transaction. dispatch.go passes the events of Do routes to package
// dispatch. README.md lists the other parts.
package consumer
