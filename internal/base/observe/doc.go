// Package observe holds what the core counts and traces without knowing a metrics
// library or the SDK of OpenTelemetry.
//
// A Histogram counts observations by size, cheaply enough for every commit and every
// event: two atomic additions. The program that publishes metrics reads a Snapshot.
//
// A Tracer continues traces through the log: the header traceparent of
// an event says which span it was appended in (traceparent.go), and the spans of
// the relay and the consumers are children of that one.
//
// # Invariants, each with its guard
//
//  1. A trace is continued and never begun: what is not part of one costs
//     neither a span nor an allocation, and nothing does without a provider
//     (TestOffAllocatesNothing).
//  2. What an event brings as traceparent is the sender's word: it is parsed or
//     ignored, and never an error (TestRemoteSpan).
//  3. Only the API of OpenTelemetry is imported; the SDK is the program's
//     (TestImports of the module).
package observe
