package webhook

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	standardwebhooks "github.com/standard-webhooks/standard-webhooks/libraries/go"
	"github.com/stretchr/testify/require"

	"outlog/internal/deliver/kind"
	"outlog/internal/deliver/network"
	"outlog/internal/dev/testkit"
	"outlog/internal/engine/dispatch"
)

var event = kind.Event{ID: "01M8QSARB7T4FP4EPNWNG0Z3R8", Type: "OrderPlaced", Body: []byte(`{"type":"OrderPlaced","payload":{"qty":2}}`)}

// open returns the sender of a target.
func open(t *testing.T, to *Webhook) *sender {
	t.Helper()
	require.NoError(t, to.Check())
	opened, err := to.Open(kind.Env{Name: "crm", Dir: t.TempDir()})
	require.NoError(t, err)
	t.Cleanup(opened.Close)
	return opened.(*sender)
}

// senderForHandler returns the sender of a webhook at a server with handler.
func senderForHandler(t *testing.T, handler http.HandlerFunc, secrets ...Secret) *sender {
	t.Helper()
	srv := httptest.NewServer(handler)
	t.Cleanup(srv.Close)
	return hookTo(t, srv.URL, secrets...)
}

func hookTo(t *testing.T, address string, secrets ...Secret) *sender {
	t.Helper()
	w := &Webhook{URL: address, Headers: map[string]string{"Authorization": "Bearer t"}}
	for _, s := range secrets {
		w.Secrets = append(w.Secrets, s.Reveal())
	}
	return open(t, w)
}

// TestWebhookIsAcceptedByTheOfficialLibrary: a receiver with either secret of a
// rotation accepts each request, and one with another secret none.
func TestWebhookIsAcceptedByTheOfficialLibrary(t *testing.T) {
	before, after, other := NewSecret(), NewSecret(), NewSecret()
	var requests []*http.Request
	var bodies [][]byte
	record := func(w http.ResponseWriter, r *http.Request) {
		body, err := io.ReadAll(r.Body)
		if err == nil {
			requests, bodies = append(requests, r), append(bodies, body)
		}
	}
	require.NoError(t, senderForHandler(t, record, before).Send(t.Context(), event).Err())
	require.NoError(t, senderForHandler(t, record, after, before).Send(t.Context(), event).Err())
	require.NoError(t, senderForHandler(t, record, after).Send(t.Context(), event).Err())

	accepts := func(s Secret, i int) bool {
		receiver, err := standardwebhooks.NewWebhook(s.Reveal())
		require.NoError(t, err)
		return receiver.Verify(bodies[i], requests[i].Header) == nil
	}
	for i, want := range []struct{ before, after bool }{{true, false}, {true, true}, {false, true}} {
		require.Equal(t, want.before, accepts(before, i))
		require.Equal(t, want.after, accepts(after, i))
		require.False(t, accepts(other, i))
		require.Equal(t, event.Body, bodies[i])
		require.Equal(t, event.ID, requests[i].Header.Get("webhook-id"))
		require.Equal(t, "application/json", requests[i].Header.Get("Content-Type"))
		require.Equal(t, "Bearer t", requests[i].Header.Get("Authorization"))
		require.Empty(t, requests[i].Header.Values("Idempotency-Key"))
	}
}

func TestSecret(t *testing.T) {
	s := NewSecret()
	for _, text := range []string{s.Reveal(), strings.TrimPrefix(s.Reveal(), "whsec_"), s.Reveal() + "\n"} {
		read, err := ParseSecret(text)
		require.NoError(t, err)
		require.Equal(t, s, read)
	}
	for _, text := range []string{"", "whsec_", "whsec_c2hvcnQ=", "correct horse battery staple", "whsec_" + strings.Repeat("AAAA", 22)} {
		_, err := ParseSecret(text)
		require.ErrorIs(t, err, errInvalidSecret)
		require.NotContains(t, err.Error(), "horse")
	}
}

func TestRetryAfter(t *testing.T) {
	now := time.Date(2026, 12, 1, 3, 10, 0, 0, time.UTC)
	for value, want := range map[string]time.Duration{"0": time.Second, " 1.5 ": 2 * time.Second, "99999999999999999999": maxRetryAfter, "7": 7 * time.Second, "Tue, 01 Dec 2026 03:10:30 GMT": 30 * time.Second,
		"Tue, 01 Dec 2026 03:09:00 GMT": time.Second, "999999999": maxRetryAfter, "Fri, 01 Dec 2028 03:10:30 GMT": maxRetryAfter} {
		d, ok := parseRetryAfter(http.Header{"Retry-After": {value}}, now)
		require.True(t, ok, value)
		require.Equal(t, want, d, value)
	}
	for _, value := range []string{"", "soon", "-1", "NaN", "1e3", "0x10"} {
		_, ok := parseRetryAfter(http.Header{"Retry-After": {value}}, now)
		require.False(t, ok, value)
	}
	d, _ := parseRetryAfter(http.Header{"Retry-After": {"Tue, 01 Dec 2026 02:00:30 GMT"}, "Date": {"Tue, 01 Dec 2026 02:00:00 GMT"}}, now)
	require.Equal(t, 30*time.Second, d, "the receiver's clock is behind")
}

// TestNoConnectionIsAnOutage: a failed connection is an outage. A connection
// without an answer is not, because the event may be crashing the receiver.
func TestNoConnectionIsAnOutage(t *testing.T) {
	refused := hookTo(t, "http://"+testkit.FreeAddress(t)).Send(t.Context(), event)
	require.Equal(t, dispatch.Outage, refused.Verdict)
	require.ErrorContains(t, refused.Err(), "no connection: ")

	closed := senderForHandler(t, func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }).Send(t.Context(), event)
	require.Equal(t, dispatch.Failed, closed.Verdict)
	require.Regexp(t, "^no answer: .*(the server closed the connection|reset|broken pipe)", closed.Err().Error())

	ctx, cancel := context.WithCancel(t.Context())
	unanswered := senderForHandler(t, func(_ http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body) // only then does a server notice that the client has gone
		cancel()
		<-r.Context().Done()
	}).Send(ctx, event)
	require.Equal(t, dispatch.Failed, unanswered.Verdict)
	require.ErrorContains(t, unanswered.Err(), "no answer: ")
}

// TestGuardChecksWhenConnecting: the dialer of a webhook asks the guard.
func TestGuardChecksWhenConnecting(t *testing.T) {
	var reached atomic.Bool
	c := senderForHandler(t, func(http.ResponseWriter, *http.Request) { reached.Store(true) })
	require.NoError(t, c.Send(t.Context(), event).Err())
	require.True(t, reached.Swap(false))

	// The same server under a public name, which its owner has pointed at this machine.
	c.client.close()
	c.client.pool, c.client.Dialer = nil, (&network.Network{}).Guard("crm.example", false).Dialer()
	require.ErrorContains(t, c.Send(t.Context(), event).Err(), "a public name may not resolve to this machine or a private network")
	require.False(t, reached.Load())
}

func TestCheckWebhook(t *testing.T) {
	for address, want := range map[string]string{
		"https://crm.example/hooks":      "",
		"http://localhost:3000/hook":     "",
		"http://192.168.1.5/hook":        "",
		"http://[::1]:3000/hook":         "",
		"http://crm.example/hooks":       "use https",
		"http://crm.shop:3000/hooks":     "allow: [10.0.0.0/8]",
		"http://93.184.215.14/hooks":     "use https",
		"https://user:pass@crm.example/": "write headers",
		"ftp://crm.example/":             "not an http or https URL",
		"crm.example/hooks":              "not an http or https URL",
		"https:///hooks":                 "not an http or https URL",
	} {
		if err := (&Webhook{URL: address}).Check(); want == "" {
			require.NoError(t, err, address)
		} else {
			require.ErrorContains(t, err, want, address)
			require.NotContains(t, err.Error(), "pass@")
		}
	}
}

func TestURLIsSentValidly(t *testing.T) {
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { _, _ = io.WriteString(w, r.RequestURI) }))
	defer srv.Close()
	for typed, want := range map[string]string{
		"/?query=INSERT INTO t&a=b+c%26": "/?query=INSERT%20INTO%20t&a=b+c%26",
		"/a%2Fb/c d/{type}":              "/a%2Fb/c%20d/OrderPlaced",
		`/?q={"ü":100%}&ids[]=1`:         "/?q=%7B%22%C3%BC%22:100%25%7D&ids[]=1",
	} {
		require.Equal(t, want, hookTo(t, srv.URL+typed).Send(t.Context(), event).Response)
	}
}
