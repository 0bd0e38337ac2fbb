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

// Trace is the tracing middleware. A request with a traceparent header continues that trace. Other
// requests start a new trace, except for GET and HEAD requests such as probes and scrapes.
//
// Put Trace inside Guard, so that rejected requests create no spans. If tracing is off, Trace
// returns next.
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
		writer.recordStatus(http.StatusOK) // net/http sends 200 if the handler wrote nothing.
	})
}

// spanMethod returns the span name and attribute for a request's method. An unknown method gets a
// placeholder.
func spanMethod(r *http.Request) (name string, attr attribute.KeyValue) {
	standardMethods := []string{
		http.MethodGet, http.MethodHead, http.MethodPost, http.MethodPut,
		http.MethodPatch, http.MethodDelete, http.MethodOptions,
	}
	if !slices.Contains(standardMethods, r.Method) {
		return "HTTP", semconv.HTTPRequestMethodOther
	}
	return r.Method, semconv.HTTPRequestMethodKey.String(r.Method)
}

// endSpan adds the route and the status to a request's span, and ends the span. Status 0 means that
// the handler panicked before it began to respond.
func endSpan(span trace.Span, r *http.Request, status int) {
	status = cmp.Or(status, http.StatusInternalServerError)
	if _, route, ok := strings.Cut(r.Pattern, " "); ok { // The mux sets Pattern if a route matches.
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
