// Package outlogtest gives each test its own complete node, with a real database file and
// a real JetStream server inside the process. The node opens no ports, and is removed when
// the test ends.
//
//	n := outlogtest.New(t, outlogtest.Schema(tables), outlogtest.Handle(stock()))
//	place(t.Context(), n.Node, order)     // The code under test calls n.Update and n.Append.
//	n.Drain(t.Context())                  // Wait until the node is idle.
//	n.Appended(outbox.Event{Type: "OrderPlaced", Data: order})
//	n.Applied("stock", outbox.Event{Type: "OrderPlaced"})
//
// Most tests need only these names:
//
//   - [New] starts a node, with the tables of [Schema] and the consumers of [Handle].
//   - [Node.Drain] waits until the consumers have finished.
//   - [Node.Appended] and [Node.Applied] assert exactly which events were stored, or handled.
//
// The schema is migrated once in a process, and then copied for each
// node. Any number of nodes may run at once (t.Parallel). When the test
// ends, the node is stopped and every check of its store is run.
//
// # Time
//
// Drain waits for signals and never sleeps. Inside testing/synctest, a node runs on
// virtual time, so a backoff of minutes passes at once.
//
//	synctest.Test(t, func(t *testing.T) {
//		n := outlogtest.New(t, …)
//
// Handle shortens the backoff of a consumer that sets none. In real time, all other consumers
// and targets get that short backoff too.
//
// # Faults
//
// RepeatHandlers calls each handler twice for each event, as a crash can, and so finds those
// that are not safe to repeat.
//
// DuplicateDeliveries, LoseAcks, FailAppend, FailCommit and LoseBroker inject failures.
// CrashAt simulates a crash at a [Point] of the write path, and Reopen opens the node
// again on the same files. After a simulated crash, nothing more is stored or published,
// so the files are left as after SIGKILL. The test's own goroutines keep running, and
// their writes return ErrCrashed.
//
// A simulated crash is like a killed process, and not like a power cut. Injected failures and crashes do not
// affect the pool of OpenSQL.
//
// # Which test finds which mistake
//
//   - RepeatHandlers finds a missing or random idempotency key, and an Apply handler that changes memory or calls
//     a service. It also finds a Do handler that, outside Then, increments or inserts a row, appends without its
//     ctx, or appends a timestamp that changes between two quick calls.
//   - CrashAt(AfterEffect, 1) finds a Do handler that remembers its work only in memory, if Setup creates that
//     memory.
//   - CrashAt with BeforeCommit or AfterCommit finds a Do handler that records its effect in an Update of its own,
//     and a row whose event is in a second transaction.
//   - A fake that fails once after its effect finds a key that contains Attempt.
//
// # Alarms and fake clocks
//
// An alarm needs at least 10 seconds and its all-clear a minute, and the health checks ignore Options.Now. So test
// alarms inside testing/synctest, as alarm_example_test.go does. Virtual days are slow there, because the node
// polls every second; use Options.Now for those.
//
// With Options.Now, Drain still waits for a consumer's Rate, so leave that out. An event that is postponed with
// Later waits until you move the clock and drain again. With several sources, either may come first, so do that
// before you assert.
package outlogtest
