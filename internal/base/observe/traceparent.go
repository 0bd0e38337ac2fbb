package observe

import (
	"context"
	"encoding/json"
	"strings"

	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/trace"
)

// TraceHeader is the name of an event's header that carries its trace, in the form
// of the W3C: 00-<trace id>-<span id>-<flags>. There is no tracestate beside it:
// up to 16 KiB of other people's text would travel with every event.
const TraceHeader = "traceparent"

// Traceparent is the header's value for the span in ctx, "" if there is none.
func Traceparent(ctx context.Context) string {
	return FormatTraceparent(trace.SpanContextFromContext(ctx))
}

// FormatTraceparent is the header's value for a span, "" if sc is not valid.
func FormatTraceparent(sc trace.SpanContext) string {
	if !sc.IsValid() {
		return ""
	}
	carrier := propagation.MapCarrier{}
	propagation.TraceContext{}.Inject(trace.ContextWithSpanContext(context.Background(), sc), carrier)
	return carrier[TraceHeader]
}

// RemoteSpan is the span in an event's stored headers. It is not valid if they have none that
// can be read.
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

// ParseTraceparent reads a traceparent. An invalid one gives a span context that is not valid.
func ParseTraceparent(traceparent string) trace.SpanContext {
	if traceparent == "" {
		return trace.SpanContext{}
	}
	carrier := propagation.MapCarrier{TraceHeader: traceparent}
	return trace.SpanContextFromContext(propagation.TraceContext{}.Extract(context.Background(), carrier))
}
