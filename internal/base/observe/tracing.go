package observe

import (
	"context"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	semconv "go.opentelemetry.io/otel/semconv/v1.45.0"
	"go.opentelemetry.io/otel/trace"
	"go.opentelemetry.io/otel/trace/noop"
)

// Attributes that OpenTelemetry has no name for.
const (
	AggregateType = attribute.Key("outlog.aggregate.type")
	AggregateID   = attribute.Key("outlog.aggregate.id")
	Position      = attribute.Key("outlog.position")
	StreamSeq     = attribute.Key("outlog.stream.sequence")
	Attempt       = attribute.Key("outlog.attempt")     // The first attempt is 1.
	Outcome       = attribute.Key("outlog.outcome")     // The state after a failure, such as dead.
	RolledBack    = attribute.Key("outlog.rolled_back") // The span's work was not committed.
)

// Operation is a step in an event's life that gets a span.
type Operation struct {
	name string
	kind trace.SpanKind
	typ  attribute.KeyValue
}

// The operations. A span is named by its operation and the event's type.
var (
	Append  = Operation{"append", trace.SpanKindProducer, semconv.MessagingOperationTypeCreate}
	Publish = Operation{"publish", trace.SpanKindProducer, semconv.MessagingOperationTypeSend}
	Apply   = Operation{"apply", trace.SpanKindConsumer, semconv.MessagingOperationTypeProcess}
	Do      = Operation{"do", trace.SpanKindConsumer, semconv.MessagingOperationTypeProcess}
)

// SpanEvent describes the event that a span is about. A zero field means that the value is unknown.
type SpanEvent struct {
	Type, ID                   string
	AggregateType, AggregateID string
	Position                   int64
	Bytes                      int // The size of the payload.
}

// Tracer starts the spans of one package. A nil Tracer starts none.
type Tracer struct{ tracer trace.Tracer }

// TracingOff reports whether p is nil or does nothing.
func TracingOff(p trace.TracerProvider) bool {
	_, off := p.(noop.TracerProvider)
	return off || p == nil
}

// NewTracer returns the tracer for a package, or nil if tracing is off.
func NewTracer(p trace.TracerProvider, pkg string) *Tracer {
	if TracingOff(p) {
		return nil
	}
	return &Tracer{p.Tracer(pkg, trace.WithSchemaURL(semconv.SchemaURL))}
}

// Start starts a child of the span in ctx. The caller must check that t is not nil, and that ctx
// has a span.
func (t *Tracer) Start(
	ctx context.Context, op Operation, event SpanEvent, startTime time.Time,
) (context.Context, trace.Span) {
	attrs := append(make([]attribute.KeyValue, 0, 16),
		semconv.MessagingSystemNameKey.String("outlog"),
		semconv.MessagingOperationName(op.name),
		op.typ)

	addIfSet := func(key attribute.Key, value string) {
		if value != "" {
			attrs = append(attrs, key.String(value))
		}
	}
	addIfSet(semconv.MessagingDestinationNameKey, event.Type)
	addIfSet(semconv.MessagingMessageIDKey, event.ID)
	addIfSet(AggregateType, event.AggregateType)
	addIfSet(AggregateID, event.AggregateID)
	if event.Position > 0 {
		attrs = append(attrs, Position.Int64(event.Position), semconv.MessagingMessageBodySize(event.Bytes))
	}

	name := op.name
	if event.Type != "" {
		name += " " + event.Type
	}
	return t.tracer.Start(ctx, name,
		trace.WithSpanKind(op.kind), trace.WithTimestamp(startTime), trace.WithAttributes(attrs...))
}

// Continue starts a child of the span in an event's stored headers. It returns ctx and a nil span
// if tracing is off or the headers have no valid traceparent.
func (t *Tracer) Continue(
	ctx context.Context, rawHeaders string, op Operation, event SpanEvent, startTime time.Time,
) (context.Context, trace.Span) {
	if t == nil {
		return ctx, nil
	}
	parent := RemoteSpan(rawHeaders)
	if !parent.IsValid() {
		return ctx, nil
	}
	return t.Start(trace.ContextWithRemoteSpanContext(ctx, parent), op, event, startTime)
}

// FailSpan marks a span as failed.
func FailSpan(span trace.Span, reason string) {
	span.SetStatus(codes.Error, reason)
	span.SetAttributes(semconv.ErrorTypeOther)
}

// Detach returns ctx without its span, so that long-running work does not become part of the trace
// that happened to start it.
func Detach(ctx context.Context) context.Context {
	if !trace.SpanContextFromContext(ctx).IsValid() {
		return ctx
	}
	return trace.ContextWithSpan(ctx, nil)
}
