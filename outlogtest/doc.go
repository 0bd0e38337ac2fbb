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
package outlogtest
