// Package outlogtest gives a test a complete node of its own: a real database
// file, a real JetStream in this process, no ports, gone when the test ends.
//
//	n := outlogtest.New(t, outlogtest.Schema(tables), outlogtest.Handle(stock()))
//	place(t.Context(), n, order)          // what is tested: it calls n.Update and n.Append
//	n.Drain(t.Context())                  // nothing moves any more
//	n.Appended(outbox.Event{Type: "OrderPlaced", Data: order})
//	n.Applied("stock", outbox.Event{Type: "OrderPlaced"})
//
// New takes about 10 ms, because the schema is migrated once in a process and
// then copied. Any number of nodes may run at once (t.Parallel). When the test
// ends, the node is stopped and every check of its store is run.
//
// # Time
//
// Drain waits for signals and never sleeps. Inside testing/synctest a node lives
// on virtual time: a backoff of minutes is over at once.
//
//	synctest.Test(t, func(t *testing.T) {
//		n := outlogtest.New(t, …)
//
// Outside of it, Handle shortens the backoff of a consumer that sets none.
//
// # Faults
//
// DuplicateDeliveries, LoseAcks, FailAppend, FailCommit and LoseBroker make the node's
// surroundings fail. CrashAt ends a node at a [Point] of its write path; Reopen opens it again
// on the same files. A crash in this process is not SIGKILL: nothing is stored and nothing
// published from that moment on, which has the same effect on the files, but your own
// goroutines live on and get ErrCrashed.
//
// Start reading at New.
package outlogtest
