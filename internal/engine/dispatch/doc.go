// Package dispatch sends the events of one consumer to the outside: it makes the requests of a target, or
// calls Do handlers. It decides what is sent when, and stores the results.
//
// # Where to start
//
// scheduler.go has the ordinary path of an event, as a state machine without I/O. dispatcher.go has the
// loop that connects it to the database. README.md lists the other parts.
//
// # Invariants and what checks them
//
//  1. An aggregate has at most one request in flight, with its first unfinished events
//     (TestSchedulerModel).
//  2. The cursor passes a wanted event only if it has an inbox row or a parked row (TestSchedulerModel).
//  3. A kill repeats only the requests that were in flight, and never sends an older event of an
//     aggregate after a newer one (simulation.TestManyKills).
//  4. An event uses an attempt only if it has failed alone (TestSchedulerModel).
//  5. An event is sent only after it is on disk (consumer.TestEffectsOfABatchShareASync).
package dispatch
