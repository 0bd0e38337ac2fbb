package cloudevents

import (
	"encoding/json"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/cloudevents/sdk-go/v2/binding"
	"github.com/cloudevents/sdk-go/v2/event"
	cehttp "github.com/cloudevents/sdk-go/v2/protocol/http"
	"github.com/stretchr/testify/require"

	"outlog/internal/run/intake"
	"outlog/internal/run/posted"
	"outlog/node"
	"outlog/outbox"
	"outlog/outlogtest"
	"outlog/store"
)

// TestPost: what the SDK sends, in each of its three modes, becomes the same events.
func TestPost(t *testing.T) {
	n := outlogtest.New(t, outlogtest.With(node.Options{Migrations: []store.Migrations{intake.Migrations}}))
	mux := http.NewServeMux()
	posted.RegisterHandler(mux, n.Engine().Store(), n.Engine().Log(), slog.New(slog.DiscardHandler))
	server := httptest.NewServer(mux)
	defer server.Close()

	placed := func(id string) event.Event {
		e := event.New()
		e.SetID(id)
		e.SetSource("/shop/order")
		e.SetSubject("Käse 42")
		e.SetType("OrderPlaced")
		require.NoError(t, e.SetData("application/json", map[string]string{"sku": "tea"}))
		return e
	}
	send := func(request *http.Request, err error) posted.Response {
		require.NoError(t, err)
		response, err := server.Client().Do(request)
		require.NoError(t, err)
		defer response.Body.Close()
		require.Equal(t, http.StatusOK, response.StatusCode)
		var a posted.Response
		require.NoError(t, json.NewDecoder(response.Body).Decode(&a))
		return a
	}
	send(cehttp.NewHTTPRequestFromEvent(t.Context(), server.URL+"/events", placed("a"))) // binary
	send(cehttp.NewHTTPRequestFromEvent(binding.WithForceStructured(t.Context()), server.URL+"/events", placed("b")))
	answer := send(cehttp.NewHTTPRequestFromEvents(t.Context(), server.URL+"/events", []event.Event{placed("c"), placed("a")}))
	require.True(t, answer.Events[1].IsDuplicate)

	history, err := n.Log().Aggregate(t.Context(), outbox.Aggregate{Type: "order", ID: "Käse 42"})
	require.NoError(t, err)
	require.Len(t, history, 3)
	for _, e := range history {
		require.JSONEq(t, `{"sku":"tea"}`, string(e.Payload))
	}
}
