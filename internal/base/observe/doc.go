// Package observe provides metrics and tracing for the core packages, without depending on a
// metrics library or on the OpenTelemetry SDK.
//
// A Histogram costs two atomic additions per observation, which is cheap enough for every commit
// and every event. The program that exports metrics reads a Snapshot.
//
// A Tracer continues traces through the log. An event's traceparent header identifies the span in
// which the event was appended, and the spans of the relay and the consumers are its children.
//
// # Invariants and their tests
//
//  1. This package continues traces, and never starts one. Without a provider or outside a trace,
//     it creates no span and allocates nothing (TestOffAllocatesNothing).
//  2. A traceparent header is untrusted input. An invalid one is ignored, and never causes an
//     error (TestRemoteSpan).
//  3. Only the OpenTelemetry API is imported. The program chooses the SDK (repo.TestImports).
package observe
