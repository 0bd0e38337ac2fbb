package relay

import (
	"context"
	"time"

	"go.opentelemetry.io/otel/trace"

	"outlog/internal/base/observe"
	"outlog/outbox"
)

// Each publication of an event that is part of a trace is a span there, under the one that the
// event was appended in. An event without a trace costs only a check of its headers. A window
// whose answer was lost, and which is found on the stream later, has no spans.

// span begins one, at the time when the window was sent; nil without a trace.
func (r *Relay) span(ctx context.Context, e *outbox.Record) trace.Span {
	_, span := r.tracer.Continue(ctx, e.RawHeaders, observe.Publish, observe.SpanEvent{Type: e.Type, ID: e.EventID,
		AggregateType: e.AggregateType, AggregateID: e.AggregateID, Position: e.Position, Bytes: len(e.Payload)}, r.sent)
	return span
}

// traceStored makes the spans of events that were stored after sequence base.
func (r *Relay) traceStored(ctx context.Context, events []entry, base uint64) {
	if r.tracer == nil {
		return
	}
	now := time.Now()
	for i := range events {
		if span := r.span(ctx, &events[i].Record); span != nil {
			span.SetAttributes(observe.StreamSeq.Int64(int64(base) + 1 + int64(i)))
			span.End(trace.WithTimestamp(now))
		}
	}
}

// traceRefused makes the span of the n-th attempt of an event, which was
// counted, and led to a state.
func (r *Relay) traceRefused(ctx context.Context, e *outbox.Record, n int, state, reason string) {
	if span := r.span(ctx, e); span != nil {
		observe.FailSpan(span, reason)
		span.SetAttributes(observe.Attempt.Int(n), observe.Outcome.String(state))
		span.End()
	}
}
