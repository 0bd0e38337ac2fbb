package deliver

import (
	"context"
	"encoding/json"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	standardwebhooks "github.com/standard-webhooks/standard-webhooks/libraries/go"
	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/admin"
	"outlog/outbox"
)

var event = Event{ID: "01M8QSARB7T4FP4EPNWNG0Z3R8", Type: "OrderPlaced", Body: []byte(`{"type":"OrderPlaced","payload":{"qty":2}}`)}

// open returns a client for a target, as a Set would.
func open(t *testing.T, spec Spec) *client {
	t.Helper()
	c, err := newClient(spec, Env{Name: "crm", Dir: t.TempDir()}, nil)
	require.NoError(t, err)
	t.Cleanup(c.link.close)
	return c
}

// serving returns a client for a webhook at a server with handler.
func serving(t *testing.T, handler http.HandlerFunc, secrets ...Secret) *client {
	t.Helper()
	srv := httptest.NewServer(handler)
	t.Cleanup(srv.Close)
	return hookTo(t, srv.URL, secrets...)
}

func hookTo(t *testing.T, address string, secrets ...Secret) *client {
	t.Helper()
	w := &Webhook{URL: address, Headers: map[string]string{"Authorization": "Bearer t"}}
	for _, s := range secrets {
		w.Secrets = append(w.Secrets, s.Reveal())
	}
	return open(t, Spec{To: w, Timeout: time.Minute})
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
	require.NoError(t, serving(t, record, before).send(t.Context(), event).Err())
	require.NoError(t, serving(t, record, after, before).send(t.Context(), event).Err())
	require.NoError(t, serving(t, record, after).send(t.Context(), event).Err())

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
		require.ErrorIs(t, err, errSecret)
		require.NotContains(t, err.Error(), "horse")
	}
}

// TestDocument: a target gets what `outlog events --json` shows.
func TestDocument(t *testing.T) {
	for _, payload := range []string{`{"qty": 2}`, "not JSON", ""} {
		r := &outbox.Record{Position: 7, EventID: "01M8QSARB7T4FP4EPNWNG0Z3R8", AggregateType: "order", AggregateID: "42", AggregateVersion: 3,
			Type: "OrderPlaced", SchemaVersion: 1, ContentType: "application/json", CreatedAt: time.Unix(1, 0).UTC(), Payload: []byte(payload), RawHeaders: `{"tenant":"a"}`}
		shown, err := json.Marshal(admin.NewEvent(r, true))
		require.NoError(t, err)
		e, err := NewEvent(consumer.Event[[]byte]{Position: r.Position, ID: r.EventID, AggregateType: r.AggregateType, AggregateID: r.AggregateID,
			AggregateVersion: r.AggregateVersion, Type: r.Type, SchemaVersion: r.SchemaVersion, ContentType: r.ContentType, CreatedAt: r.CreatedAt,
			Headers: map[string]string{"tenant": "a"}, Attempt: 2, Data: r.Payload})
		require.NoError(t, err)
		require.Equal(t, Event{ID: r.EventID, Type: r.Type, AggregateType: "order", AggregateID: "42", Body: shown}, e)
	}
}

// TestWebhookAnswers: what an answer leads to, and what is kept of it.
func TestWebhookAnswers(t *testing.T) {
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
		{name: "elsewhere", status: 302, header: "Location: /elsewhere", first: "answered 302 Found; redirects are not followed, so the target needs the new URL"},
		{name: "busy", status: 429, header: "Retry-After: 7", first: "answered 429 Too Many Requests"},
	} {
		t.Run(c.name, func(t *testing.T) {
			err := serving(t, responding(c.status, c.header, c.body), NewSecret()).send(t.Context(), event).Err()
			if c.first == "" {
				require.NoError(t, err)
				return
			}
			first, kept, _ := strings.Cut(err.Error(), "\n")
			require.Equal(t, c.first, first)
			require.Equal(t, c.kept, kept)
		})
	}
	require.Equal(t, Gone, serving(t, responding(410, "", "bye")).send(t.Context(), event).Verdict)
}

func TestRetryAfter(t *testing.T) {
	now := time.Date(2026, 12, 1, 3, 10, 0, 0, time.UTC)
	for value, want := range map[string]time.Duration{"0": time.Second, " 1.5 ": 2 * time.Second, "99999999999999999999": maxRetryAfter, "7": 7 * time.Second, "Tue, 01 Dec 2026 03:10:30 GMT": 30 * time.Second,
		"Tue, 01 Dec 2026 03:09:00 GMT": time.Second, "999999999": maxRetryAfter, "Fri, 01 Dec 2028 03:10:30 GMT": maxRetryAfter} {
		d, ok := retryAfter(http.Header{"Retry-After": {value}}, now)
		require.True(t, ok, value)
		require.Equal(t, want, d, value)
	}
	for _, value := range []string{"", "soon", "-1", "NaN", "1e3", "0x10"} {
		_, ok := retryAfter(http.Header{"Retry-After": {value}}, now)
		require.False(t, ok, value)
	}
	d, _ := retryAfter(http.Header{"Retry-After": {"Tue, 01 Dec 2026 02:00:30 GMT"}, "Date": {"Tue, 01 Dec 2026 02:00:00 GMT"}}, now)
	require.Equal(t, 30*time.Second, d, "the receiver's clock is behind")
}

// TestNoConnectionIsAnOutage: a failed connection is an outage. A connection
// without an answer is not, because the event may be crashing the receiver.
func TestNoConnectionIsAnOutage(t *testing.T) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	require.NoError(t, ln.Close())
	err = hookTo(t, "http://"+ln.Addr().String()).send(t.Context(), event).Err()
	require.ErrorContains(t, err, "no connection: ")

	err = serving(t, func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }).send(t.Context(), event).Err()
	require.Regexp(t, "^no answer: .*(the server closed the connection|reset|broken pipe)", err.Error())

	ctx, cancel := context.WithCancel(t.Context())
	err = serving(t, func(_ http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body) // only then does a server notice that the client has gone
		cancel()
		<-r.Context().Done()
	}).send(ctx, event).Err()
	require.ErrorContains(t, err, "no answer: ")
}

// TestRedirectIsNotFollowed: it could lead anywhere, with the event.
func TestRedirectIsNotFollowed(t *testing.T) {
	var followed atomic.Bool
	elsewhere := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { followed.Store(true) }))
	defer elsewhere.Close()
	for _, status := range []int{301, 302, 303, 307, 308} {
		require.Error(t, serving(t, responding(status, "Location: "+elsewhere.URL, "")).send(t.Context(), event).Err())
	}
	require.False(t, followed.Load())
}

// TestGuard judges addresses by the function that the dialer calls, and connects to
// none of them.
func TestGuard(t *testing.T) {
	local := []string{"127.0.0.1", "127.9.9.9", "::1", "::ffff:127.0.0.1", "10.1.2.3", "172.31.0.1", "192.168.1.5", "100.64.0.1", "fd12::1", "64:ff9b::10.0.0.1", "2002:c0a8:101::1",
		"192.0.2.1", "198.51.100.1", "203.0.113.1", "2001:db8::1", "3fff::1", "5f00::1"}
	never := []string{"0.0.0.0", "169.254.169.254", "::ffff:169.254.169.254", "fe80::1%eth0", "100.100.100.200", "168.63.129.16", "fd00:ec2::254", "224.0.0.1", "255.255.255.255", "::", "ff02::1", "64:ff9b::169.254.169.254",
		"64:ff9b:1::a00:1", "64:ff9b:1::a9fe:a9fe", "::ffff:0:a00:1", "2001:2::1", "2001::1", "100::1", "192.88.99.1"}
	global := []string{"93.184.215.14", "8.8.8.8", "2606:4700::1111", "172.32.0.1"}
	for _, c := range []struct {
		url                  string
		allow                string
		local, never, global bool
	}{
		{url: "https://crm.example/hook", global: true},
		{url: "https://localhost.crm.example/hook", global: true},
		{url: "http://localhost:3000/hook", local: true},
		{url: "http://app:3000/hook", local: true},
		{url: "https://app.lan./hook", local: true, global: true},
		{url: "https://10.9.9.9/hook", global: true}, // itself, and no other: see below
		{url: "https://crm.example/hook", allow: "0.0.0.0/0 ::/0", local: true, never: true, global: true},
		{url: "http://crm.example/hook", allow: "0.0.0.0/0 ::/0", local: true, never: true},
	} {
		u, err := url.Parse(c.url)
		require.NoError(t, err)
		var allow []netip.Prefix
		if c.allow != "" {
			allow = prefixes(strings.Fields(c.allow)...)
		}
		require.NoError(t, (&Webhook{URL: c.url, Network: Network{Allow: strings.Fields(c.allow)}}).Check())
		g := newGuard(u.Hostname(), u.Scheme == "http", allow)
		for _, group := range []struct {
			ips  []string
			want bool
		}{{local, c.local}, {never, c.never}, {global, c.global}} {
			for _, ip := range group.ips {
				err := g.control("tcp", net.JoinHostPort(ip, "80"), nil)
				require.Equal(t, group.want, err == nil, "%s allow %q to %s: %v", c.url, c.allow, ip, err)
			}
		}
	}
	for _, typed := range []string{"10.9.9.9", "169.254.169.254", "127.0.0.1", "fe80::1"} {
		require.NoError(t, newGuard(typed, true, nil).check(netip.MustParseAddr(typed)), "the operator typed it")
	}
}

// TestGuardJudgesWhenConnecting: the dialer of a webhook asks the guard.
func TestGuardJudgesWhenConnecting(t *testing.T) {
	var reached atomic.Bool
	c := serving(t, func(http.ResponseWriter, *http.Request) { reached.Store(true) })
	require.NoError(t, c.send(t.Context(), event).Err())
	require.True(t, reached.Swap(false))

	// The same server under a public name, which its owner has pointed at this machine.
	h := c.link.Sender.(*hook)
	h.client.close()
	h.client.pool, h.client.dialer = nil, newGuard("crm.example", false, nil).dialer()
	require.ErrorContains(t, c.send(t.Context(), event).Err(), errAddress.Error())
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
