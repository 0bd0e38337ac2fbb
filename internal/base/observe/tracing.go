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
	Position      = attribute.Key("outlog.position")        // in the log
	StreamSeq     = attribute.Key("outlog.stream.sequence") // of the message
	Attempt       = attribute.Key("outlog.attempt")         // from 1
	Outcome       = attribute.Key("outlog.outcome")         // of what failed: retrying, dead, …
	RolledBack    = attribute.Key("outlog.rolled_back")     // true: nothing of it is stored
)

// Operation is what is done with an event.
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

// SpanEvent is what a span says about its event. Zero fields are not known.
type SpanEvent struct {
	Type, ID                   string
	AggregateType, AggregateID string
	Position                   int64
	Bytes                      int // of the payload
}

// Tracer starts the spans of one package. A nil Tracer starts none.
type Tracer struct{ tracer trace.Tracer }

// TracingOff reports whether p is nil or does nothing.
func TracingOff(p trace.TracerProvider) bool {
	_, off := p.(noop.TracerProvider)
	return off || p == nil
}

// NewTracer returns the tracer of a package, nil if p is off.
func NewTracer(p trace.TracerProvider, pkg string) *Tracer {
	if TracingOff(p) {
		return nil
	}
	return &Tracer{p.Tracer(pkg, trace.WithSchemaURL(semconv.SchemaURL))}
}

// Start begins a span under the one in ctx, which must be there: ask first.
func (t *Tracer) Start(ctx context.Context, op Operation, event SpanEvent, startTime time.Time) (context.Context, trace.Span) {
	attrs := append(make([]attribute.KeyValue, 0, 16), semconv.MessagingSystemNameKey.String("outlog"),
		semconv.MessagingOperationName(op.name), op.typ)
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
	return t.tracer.Start(ctx, name, trace.WithSpanKind(op.kind), trace.WithTimestamp(startTime), trace.WithAttributes(attrs...))
}

// Continue begins a span under the one that an event's headers, as the log
// holds them, name. If they name none, there is no span, and ctx is returned.
func (t *Tracer) Continue(ctx context.Context, rawHeaders string, op Operation, event SpanEvent, startTime time.Time) (context.Context, trace.Span) {
	if t == nil {
		return ctx, nil
	}
	parent := RemoteSpan(rawHeaders)
	if !parent.IsValid() {
		return ctx, nil
	}
	return t.Start(trace.ContextWithRemoteSpanContext(ctx, parent), op, event, startTime)
}

// FailSpan says on a span that what it stands for failed, and why.
func FailSpan(span trace.Span, reason string) {
	span.SetStatus(codes.Error, reason)
	span.SetAttributes(semconv.ErrorTypeOther)
}

// Detach returns ctx without its span: what goes on for the life of a program
// is not part of the trace in which it was started.
func Detach(ctx context.Context) context.Context {
	if !trace.SpanContextFromContext(ctx).IsValid() {
		return ctx
	}
	return trace.ContextWithSpan(ctx, nil)
}
