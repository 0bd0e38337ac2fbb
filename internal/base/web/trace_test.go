package web

import (
	"log/slog"
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	sdk "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	"go.opentelemetry.io/otel/trace"

	"outlog/internal/base/observe"
)

// TestTrace: which requests have a span, under which, and what it says.
func TestTrace(t *testing.T) {
	const sampled = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
	kept := tracetest.NewInMemoryExporter()
	mux := http.NewServeMux()
	var handled string // the trace that the handler saw
	answer := func(status int) http.HandlerFunc {
		return func(w http.ResponseWriter, r *http.Request) {
			handled = observe.Traceparent(r.Context())
			if status > 0 {
				w.WriteHeader(status)
			}
		}
	}
	mux.HandleFunc("GET /read/{id}", answer(0))
	mux.HandleFunc("POST /write/{id}", answer(201))
	mux.HandleFunc("POST /fail", answer(503))
	mux.HandleFunc("POST /panic", func(http.ResponseWriter, *http.Request) { panic("boom") })
	h := Recover(slog.New(slog.DiscardHandler), Guard(Trace(sdk.NewTracerProvider(sdk.WithSyncer(kept)), Mux(mux)), Access{Addr: "127.0.0.1:80", Token: "t"}))

	for _, c := range []struct {
		method, path, traceparent string
		name                      string // of the span, "" for none
		status                    int64
	}{
		{"POST", "/write/1", "", "POST /write/{id}", 201},
		{"POST", "/write/1", sampled, "POST /write/{id}", 201},
		{"POST", "/write/1", "nonsense", "POST /write/{id}", 201},
		{"GET", "/read/1", "", "", 0},
		{"GET", "/read/1", sampled, "GET /read/{id}", 200},
		{"POST", "/fail", "", "POST /fail", 503},
		{"POST", "/panic", "", "POST /panic", 500},
		{"POST", "/nothing", "", "POST", 404},
		{"BREW", "/nothing", "", "HTTP", 404},
	} {
		kept.Reset()
		handled = ""
		header := http.Header{"Authorization": {"Bearer t"}}
		if c.traceparent != "" {
			header.Set("traceparent", c.traceparent)
		}
		sendRequest(t, h, c.method, c.path, "", header)
		spans := kept.GetSpans()
		if c.name == "" {
			require.Empty(t, spans, c.path)
			continue
		}
		require.Len(t, spans, 1, c.path)
		s := spans[0]
		require.Equal(t, c.name, s.Name)
		require.Equal(t, trace.SpanKindServer, s.SpanKind)
		require.Equal(t, observe.ParseTraceparent(c.traceparent), s.Parent)
		require.Contains(t, s.Attributes, attribute.Int64("http.response.status_code", c.status))
		require.Equal(t, c.status >= 500, s.Status.Code == codes.Error)
		if handled != "" {
			require.Equal(t, observe.FormatTraceparent(s.SpanContext), handled)
		}
	}
	kept.Reset()
	sendRequest(t, h, "POST", "/write/1", "", nil)
	require.Empty(t, kept.GetSpans(), "a refused request makes no span")
	off := Trace(nil, http.NotFoundHandler())
	require.IsType(t, http.NotFoundHandler(), off, "off is nothing in between")
}
