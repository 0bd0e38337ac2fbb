package deliver

import (
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/deliver/document"
	"outlog/internal/deliver/kind"
	"outlog/internal/deliver/webhook"
	"outlog/internal/engine/dispatch"
	"outlog/outbox"
)

var event = kind.Event{ID: "01M8QSARB7T4FP4EPNWNG0Z3R8", Type: "OrderPlaced", Body: []byte(`{"type":"OrderPlaced","payload":{"qty":2}}`)}

// open returns a client for a target, as a Set would.
func open(t *testing.T, spec Spec) *client {
	t.Helper()
	c, err := newClient(spec, kind.Env{Name: "crm", Dir: t.TempDir()}, nil)
	require.NoError(t, err)
	t.Cleanup(c.sender.close)
	return c
}

// clientForHandler returns a client for a webhook at a server with handler.
func clientForHandler(t *testing.T, handler http.HandlerFunc) *client {
	t.Helper()
	srv := httptest.NewServer(handler)
	t.Cleanup(srv.Close)
	return open(t, Spec{To: &webhook.Webhook{URL: srv.URL, Headers: map[string]string{"Authorization": "Bearer t"}}, Timeout: time.Minute})
}

func responding(status int, header, body string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		if name, value, ok := strings.Cut(header, ": "); ok {
			w.Header().Set(name, value)
		}
		w.WriteHeader(status)
		_, _ = io.WriteString(w, body)
	}
}

// TestDocument: a target gets what `outlog events --json` shows.
func TestDocument(t *testing.T) {
	for _, payload := range []string{`{"qty": 2}`, "not JSON", ""} {
		r := &outbox.Record{Position: 7, EventID: "01M8QSARB7T4FP4EPNWNG0Z3R8", AggregateType: "order", AggregateID: "42", AggregateVersion: 3,
			Type: "OrderPlaced", SchemaVersion: 1, ContentType: "application/json", CreatedAt: time.Unix(1, 0).UTC(), Payload: []byte(payload), RawHeaders: `{"tenant":"a"}`}
		shown, err := json.Marshal(document.NewEvent(r, true))
		require.NoError(t, err)
		e, err := NewEvent(*r)
		require.NoError(t, err)
		require.Equal(t, kind.Event{ID: r.EventID, Type: r.Type, AggregateType: "order", AggregateID: "42", Body: shown}, e)
	}
}

// TestWebhookResponses: what an answer leads to, and what is kept of it.
func TestWebhookResponses(t *testing.T) {
	long := strings.Repeat("x", 3000)
	for _, c := range []struct {
		name, header, body string
		status             int
		first              string // line of the error, "" for success
		kept               string // after it
	}{
		{name: "done", status: 200, body: "thanks"},
		{name: "accepted", status: 202},
		{name: "nothing to say", status: 204},
		{name: "broken", status: 500, body: "card 4711 unknown\nat line 3", first: "answered 500 Internal Server Error", kept: "card 4711 unknown\nat line 3"},
		{name: "much to say", status: 400, body: long, first: "answered 400 Bad Request", kept: long[:1024] + "\n[…]\n" + long[:1024]},
		{name: "elsewhere", status: 302, header: "Location: /elsewhere", first: "answered 302 Found; redirects are not followed, so the target needs the new URL", kept: "Location: /elsewhere"},
		{name: "busy", status: 429, header: "Retry-After: 7", first: "answered 429 Too Many Requests"},
	} {
		t.Run(c.name, func(t *testing.T) {
			err := clientForHandler(t, responding(c.status, c.header, c.body)).sendUnlogged(t.Context(), event).Err()
			if c.first == "" {
				require.NoError(t, err)
				return
			}
			first, kept, _ := strings.Cut(err.Error(), "\n")
			require.Equal(t, c.first, first)
			require.Equal(t, c.kept, kept)
		})
	}
	require.Equal(t, dispatch.Gone, clientForHandler(t, responding(410, "", "bye")).sendUnlogged(t.Context(), event).Verdict)
}

// TestRedirectIsNotFollowed: it could lead anywhere, with the event.
func TestRedirectIsNotFollowed(t *testing.T) {
	var followed atomic.Bool
	elsewhere := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { followed.Store(true) }))
	defer elsewhere.Close()
	for _, status := range []int{301, 302, 303, 307, 308} {
		require.Error(t, clientForHandler(t, responding(status, "Location: "+elsewhere.URL, "")).sendUnlogged(t.Context(), event).Err())
	}
	require.False(t, followed.Load())
}
