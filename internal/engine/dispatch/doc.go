// Package dispatch schedules the external effects of one consumer: the deliveries of a target, or
// the calls of Do handlers. It decides what is sent when, and stores the results.
//
// # Invariants, each with its guard
//
//  1. Of each aggregate, only the first unfinished events are in flight, in one call
//     (TestSchedulerModel).
//  2. The cursor passes an event only together with its inbox row or its parked row
//     (TestSchedulerModel).
//  3. A kill repeats only the calls that were in flight, and never sends an older event of an
//     aggregate after a newer one (simulation.TestManyKills).
//  4. An event uses up an attempt only if it has failed alone (TestSchedulerModel).
//  5. An event leaves only once it is on disk (consumer.TestEffectsOfABatchShareASync).
//
// README.md shows the path of an event. Start reading at window.go.
package dispatch
