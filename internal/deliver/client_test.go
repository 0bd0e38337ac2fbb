package deliver

import (
	"io"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/deliver/webhook"
	"outlog/internal/engine/dispatch"
)

// sendTo sends a test event to a webhook whose receiver is handler.
func sendTo(t *testing.T, to webhook.Webhook, timeout time.Duration, handler http.HandlerFunc) SendResult {
	srv := httptest.NewServer(handler)
	defer srv.Close()
	to.URL = srv.URL
	e, err := NewTestEvent(DefaultTestEventType, nil)
	require.NoError(t, err)
	r, err := SendOnce(t.Context(), Spec{Name: "crm", To: &to, Timeout: timeout}, t.TempDir(), e)
	require.NoError(t, err)
	return r
}

func TestTimeoutMayBeDueToSize(t *testing.T) {
	r := sendTo(t, webhook.Webhook{}, time.Second, func(_ http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body) // only then does a server notice that the client has gone
		<-r.Context().Done()
	})
	require.True(t, r.TooLarge, r.Status)

	r = sendTo(t, webhook.Webhook{}, time.Minute, func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) })
	require.False(t, r.TooLarge, r.Status)
}

func TestDeadResponseShowsWhatWasSent(t *testing.T) {
	r := sendTo(t, webhook.Webhook{Outcomes: map[string]string{"404": "dead"}}, time.Minute, http.NotFound)
	require.Equal(t, dispatch.Dead, r.Verdict)
	require.Contains(t, string(r.RequestBody), DefaultTestEventType)
}

func TestURLsByType(t *testing.T) {
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { _, _ = io.WriteString(w, r.RequestURI) }))
	defer srv.Close()
	to := &webhook.Webhook{URLSecrets: []string{"k3y"}, URLs: map[string]string{
		"user.created": srv.URL + "/teams/{payload.team}",
		"user.*":       srv.URL + "/users/{aggregate_id}",
		"user.locked":  srv.URL + "/locks/k3y",
	}}
	send := func(eventType, payload string) SendResult {
		e, err := NewTestEvent(eventType, []byte(payload))
		require.NoError(t, err)
		r, err := SendOnce(t.Context(), Spec{Name: "users", To: to}, t.TempDir(), e)
		require.NoError(t, err)
		return r
	}
	require.Equal(t, "/teams/red", send("user.created", `{"team":"red"}`).Response)
	require.Equal(t, "/users/test", send("user.deleted", `{}`).Response, "it needs no field of another URL")

	locked := send("user.locked", `{}`)
	require.NoError(t, locked.Err())
	require.NotContains(t, locked.Request+locked.Response, "k3y")

	other := send("order.placed", `{}`)
	require.Equal(t, dispatch.Dead, other.Verdict)
	require.Contains(t, other.Status, "no URL for the event's type")
}
