package alarms

import (
	"crypto/tls"
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/deliver/webhook"
	"outlog/internal/dev/testkit"
	"outlog/internal/health/notify"
)

func TestPingReadsTheResponse(t *testing.T) {
	for _, c := range []struct {
		status int
		body   string
		want   string
	}{
		{status: 200, body: "OK"},
		{status: 200, body: `{"ok":true}`},
		{status: 200, body: "<p>An earlier request got OK (not found).</p>"},
		{status: 201, body: "Created"},
		{status: 200, body: "OK (not found)\n", want: notify.ErrUnknownCheck.Error()},
		{status: 200, body: "OK (rate limited)", want: notify.ErrRateLimited.Error()},
		{status: 404, body: `{"ok":false}`, want: "answered 404 Not Found\n" + `{"ok":false}`},
	} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.WriteHeader(c.status)
			fmt.Fprint(w, c.body)
		}))
		err := NewMonitor(configOf(t, "heartbeat: %s", server.URL)).Ping(t.Context())
		server.Close()
		if c.want == "" {
			require.NoError(t, err, c.body)
			continue
		}
		require.EqualError(t, err, c.want)
	}
}

func TestPingIsAPlainGet(t *testing.T) {
	handler, got := recordingHandler()
	server := httptest.NewServer(handler)
	defer server.Close()
	const path = "/api/push/abc?status=up&msg=OK&ping="
	require.NoError(t, NewMonitor(configOf(t, "heartbeat: %s%s", server.URL, path)).Ping(t.Context()))
	r := testkit.Receive(t, got)
	require.Equal(t, "GET "+path, r.Method+" "+r.RequestURI)
	require.Equal(t, http.Header{"User-Agent": {"outlog"}}, r.Header)
}

// forBoth runs a test for notify and for heartbeat. send makes one request with a value of the setting.
func forBoth(t *testing.T, test func(t *testing.T, send func(value string) error)) {
	t.Run(notify.RecipientKey, func(t *testing.T) {
		test(t, func(value string) error {
			return NewRecipient(configOf(t, "notify: %s", value), webhook.NewSecret()).Send(t.Context(), allClear)
		})
	})
	t.Run(notify.MonitorKey, func(t *testing.T) {
		test(t, func(value string) error {
			return NewMonitor(configOf(t, "heartbeat: %s", value)).Ping(t.Context())
		})
	})
}

func TestCertificatesAndHeaders(t *testing.T) {
	t.Setenv("TOKEN", "correct-horse")
	forBoth(t, func(t *testing.T, send func(string) error) {
		handler, got := recordingHandler()
		server := httptest.NewUnstartedServer(handler)
		server.TLS = &tls.Config{ClientAuth: tls.RequireAnyClientCert}
		server.StartTLS()
		defer server.Close()
		require.ErrorContains(t, send(server.URL), "certificate")

		ca := testkit.PEMFile(t, "CERTIFICATE", server.Certificate().Raw)
		cert, key := testkit.SelfSigned(t, "shop")
		require.NoError(t, send(fmt.Sprintf(`{ webhook: '%s', ca: '%s', cert: '%s', key: '%s', headers: { Authorization: "Bearer ${TOKEN}" } }`, server.URL, ca, cert, key)))
		r := testkit.Receive(t, got)
		require.Equal(t, "Bearer correct-horse", r.Header.Get("Authorization"))
		require.Len(t, r.TLS.PeerCertificates, 1)
	})
}

func TestProxy(t *testing.T) {
	forBoth(t, func(t *testing.T, send func(string) error) {
		handler, got := recordingHandler()
		proxy := httptest.NewServer(handler)
		defer proxy.Close()
		server := httptest.NewServer(http.NotFoundHandler())
		defer server.Close()
		require.NoError(t, send(fmt.Sprintf("{ webhook: '%s/x', proxy: '%s' }", server.URL, proxy.URL)))
		require.Equal(t, server.URL+"/x", testkit.Receive(t, got).RequestURI)
	})
}

func TestQuotedSecretsAreMasked(t *testing.T) {
	t.Setenv("TEAM", "correct-horse")
	forBoth(t, func(t *testing.T, send func(string) error) {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			http.Error(w, "no "+r.URL.Path+" for "+r.Header.Get("X-Team"), http.StatusNotFound)
		}))
		defer server.Close()
		err := send(fmt.Sprintf("{ webhook: '%s/push/shortToken', headers: { X-Team: 'env:TEAM' } }", server.URL))
		require.EqualError(t, err, "answered 404 Not Found\nno [secret] for [secret]\n")
	})
}
