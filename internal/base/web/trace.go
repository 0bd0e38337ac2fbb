package web

import (
	"cmp"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/propagation"
	semconv "go.opentelemetry.io/otel/semconv/v1.45.0"
	"go.opentelemetry.io/otel/trace"

	"outlog/internal/base/observe"
)

// Trace makes a span for each request that has a traceparent header, and begins a trace for
// each other request that may change something. Probes, scrapes and other reads begin none.
// Put it inside Guard, so that refused requests make no spans. Without a provider it returns
// next.
func Trace(p trace.TracerProvider, next http.Handler) http.Handler {
	if observe.TracingOff(p) {
		return next
	}
	tracer := p.Tracer("outlog/web", trace.WithSchemaURL(semconv.SchemaURL))
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		ctx := propagation.TraceContext{}.Extract(r.Context(), propagation.HeaderCarrier(r.Header))
		isRead := r.Method == http.MethodGet || r.Method == http.MethodHead
		if isRead && !trace.SpanContextFromContext(ctx).IsValid() {
			next.ServeHTTP(w, r)
			return
		}
		name, method := spanMethod(r)
		ctx, span := tracer.Start(ctx, name, trace.WithSpanKind(trace.SpanKindServer),
			trace.WithAttributes(method, semconv.URLScheme("http"), semconv.URLPath(r.URL.Path)))
		r = r.WithContext(ctx)
		writer := &statusWriter{ResponseWriter: w}
		defer func() { endSpan(span, r, writer.status) }()
		next.ServeHTTP(writer, r)
		writer.recordStatus(http.StatusOK) // the default of net/http
	})
}

// spanMethod returns a request's method, or a placeholder for an unknown one.
func spanMethod(r *http.Request) (name string, attr attribute.KeyValue) {
	known := []string{http.MethodGet, http.MethodHead, http.MethodPost, http.MethodPut, http.MethodPatch, http.MethodDelete, http.MethodOptions}
	if !slices.Contains(known, r.Method) {
		return "HTTP", semconv.HTTPRequestMethodOther
	}
	return r.Method, semconv.HTTPRequestMethodKey.String(r.Method)
}

// endSpan ends the span of a request that has been answered. Status 0 means that
// the handler panicked before it began to answer.
func endSpan(span trace.Span, r *http.Request, status int) {
	status = cmp.Or(status, http.StatusInternalServerError)
	if _, route, ok := strings.Cut(r.Pattern, " "); ok { // the mux has found one
		span.SetName(r.Pattern)
		span.SetAttributes(semconv.HTTPRoute(route))
	}
	span.SetAttributes(semconv.HTTPResponseStatusCode(status))
	if status >= 500 {
		span.SetStatus(codes.Error, "")
		span.SetAttributes(semconv.ErrorTypeKey.String(strconv.Itoa(status)))
	}
	span.End()
}
