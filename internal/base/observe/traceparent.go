package observe

import (
	"context"
	"encoding/json"
	"strings"

	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/trace"
)

// TraceHeader is the event header that carries the W3C trace context, in the form
// 00-<trace id>-<span id>-<flags>. tracestate is not propagated, because it could add up to 16 KiB
// of third-party text to every event.
const TraceHeader = "traceparent"

// Traceparent returns the header's value for the span in ctx, or "" if there is none.
func Traceparent(ctx context.Context) string {
	return FormatTraceparent(trace.SpanContextFromContext(ctx))
}

// FormatTraceparent returns the header's value for a span, or "" if sc is invalid.
func FormatTraceparent(sc trace.SpanContext) string {
	if !sc.IsValid() {
		return ""
	}
	carrier := propagation.MapCarrier{}
	propagation.TraceContext{}.Inject(trace.ContextWithSpanContext(context.Background(), sc), carrier)
	return carrier[TraceHeader]
}

// RemoteSpan returns the span context in an event's stored JSON headers. The result is invalid if
// the traceparent header is missing or malformed.
func RemoteSpan(rawHeaders string) trace.SpanContext {
	if !strings.Contains(rawHeaders, `"`+TraceHeader+`"`) {
		return trace.SpanContext{}
	}

	var headers map[string]string
	if json.Unmarshal([]byte(rawHeaders), &headers) != nil {
		return trace.SpanContext{}
	}
	return ParseTraceparent(headers[TraceHeader])
}

// ParseTraceparent parses the header's value. The result is invalid if the value is malformed.
func ParseTraceparent(traceparent string) trace.SpanContext {
	if traceparent == "" {
		return trace.SpanContext{}
	}
	carrier := propagation.MapCarrier{TraceHeader: traceparent}
	return trace.SpanContextFromContext(propagation.TraceContext{}.Extract(context.Background(), carrier))
}
