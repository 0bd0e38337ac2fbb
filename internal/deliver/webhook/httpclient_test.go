package webhook

import (
	"bytes"
	"context"
	"crypto/tls"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/deliver/kind"
	"outlog/internal/deliver/network"
	"outlog/internal/dev/testkit"
	"outlog/internal/engine/dispatch"
)

// startTLSServer starts an HTTPS server and returns a client that trusts it.
func startTLSServer(t *testing.T, srv *httptest.Server) *sender {
	srv.Config.ErrorLog = log.New(io.Discard, "", 0)
	srv.StartTLS()
	t.Cleanup(srv.Close)
	return open(t, &Webhook{URL: srv.URL, Network: network.Network{CA: testkit.PEMFile(t, "CERTIFICATE", srv.Certificate().Raw)}})
}

// TestSilentConnectionIsReplaced: an HTTP/2 connection survives the timeout of a request, so
// every later request would use it again.
func TestSilentConnectionIsReplaced(t *testing.T) {
	ctx, timeOut := context.WithCancel(t.Context())
	peers := make(chan string, 3)
	srv := httptest.NewUnstartedServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if peers <- r.Proto + " " + r.RemoteAddr; len(peers) == 2 {
			timeOut()
			<-r.Context().Done()
		}
	}))
	srv.EnableHTTP2 = true
	c := startTLSServer(t, srv)
	require.Equal(t, dispatch.Delivered, c.Send(t.Context(), event).Verdict)
	require.Equal(t, dispatch.Failed, c.Send(ctx, event).Verdict)
	require.Equal(t, dispatch.Delivered, c.Send(t.Context(), event).Verdict)
	first := <-peers
	require.Contains(t, first, "HTTP/2")
	require.Equal(t, first, <-peers)
	require.NotEqual(t, first, <-peers)
}

// TestFailingConnectionIsReplaced: after a failover, the old server may answer 502 for ever.
func TestFailingConnectionIsReplaced(t *testing.T) {
	peers := make(chan string, 1)
	c := senderForHandler(t, func(w http.ResponseWriter, r *http.Request) {
		peers <- r.RemoteAddr
		w.WriteHeader(http.StatusBadGateway)
	})
	peer := func() string {
		require.Equal(t, 502, c.Send(t.Context(), event).Code)
		return <-peers
	}
	first := peer()
	pool := c.client.pool
	pool.createdAt = time.Now().Add(time.Hour)
	for range 2 * maxPoolFailures {
		require.Equal(t, first, peer(), "a young connection stays")
	}
	pool.createdAt = time.Now().Add(-minPoolAge)
	require.Equal(t, first, peer())
	require.NotEqual(t, first, peer())
}

// TestAttemptIsAtMostTwoRequests, however many idle connections there are. It counts as an
// attempt, because the server is alive.
func TestAttemptIsAtMostTwoRequests(t *testing.T) {
	t.Parallel()
	for _, body := range [][]byte{event.Body, nil} {
		const idle = 8
		var arrived, senders sync.WaitGroup
		var fatal atomic.Int32
		arrived.Add(idle)
		srv := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			if r.Header.Get("Idempotency-Key") == "fatal" {
				fatal.Add(1)
				panic(http.ErrAbortHandler)
			}
			arrived.Done()
			arrived.Wait()
		}))
		defer srv.Close()
		c := open(t, &Webhook{URL: srv.URL, Headers: map[string]string{"Idempotency-Key": "{event_id}"}})
		for range idle {
			senders.Go(func() { c.Send(t.Context(), event) })
		}
		senders.Wait()
		r := c.Send(t.Context(), kind.Event{ID: "fatal", Body: body})
		require.Equal(t, dispatch.Failed, r.Verdict, r.Status)
		require.EqualValues(t, 2, fatal.Load())
	}
}

// TestUnprocessedRequestIsNoAttempt: the first connection answers the request with GOAWAY.
func TestUnprocessedRequestIsNoAttempt(t *testing.T) {
	const (
		settings = "\x00\x00\x00\x04\x00\x00\x00\x00\x00"
		goAway   = "\x00\x00\x08\x07\x00\x00\x00\x00\x00" + "\x00\x00\x00\x00\x00\x00\x00\x00" // no stream was processed
		ok       = "\x00\x00\x01\x01\x05\x00\x00\x00\x01" + "\x88"                             // 200 for stream 1
	)
	var connections atomic.Int32
	serve := func(_ *http.Server, conn *tls.Conn, _ http.Handler) {
		_, _ = io.WriteString(conn, settings)
		var got []byte
		for !bytes.Contains(got, event.Body) {
			part := make([]byte, 4096)
			n, err := conn.Read(part)
			if err != nil {
				return
			}
			got = append(got, part[:n]...)
		}
		if connections.Add(1) == 1 {
			_, _ = io.WriteString(conn, goAway)
		} else {
			_, _ = io.WriteString(conn, ok)
		}
		_, _ = io.Copy(io.Discard, conn)
	}
	srv := httptest.NewUnstartedServer(nil)
	srv.EnableHTTP2 = true
	srv.Config.TLSNextProto = map[string]func(*http.Server, *tls.Conn, http.Handler){"h2": serve}
	require.NoError(t, startTLSServer(t, srv).Send(t.Context(), event).Err())
	require.EqualValues(t, 2, connections.Load())
}

func TestBusyConnectionIsReplaced(t *testing.T) {
	c := senderForHandler(t, func(w http.ResponseWriter, r *http.Request) { _, _ = io.WriteString(w, r.RemoteAddr) })
	first := c.Send(t.Context(), event).Response
	require.Equal(t, first, c.Send(t.Context(), event).Response)
	c.client.pool.createdAt = time.Now().Add(-maxPoolAge)
	require.NotEqual(t, first, c.Send(t.Context(), event).Response)
}

func TestClosedConnectionSuggestsTheSize(t *testing.T) {
	t.Parallel()
	c := senderForHandler(t, func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) })
	require.Contains(t, c.Send(t.Context(), kind.Event{Body: make([]byte, 1<<20)}).Status, "may be too large")
	require.NotContains(t, c.Send(t.Context(), event).Status, "may be too large")
}

// TestClosedIdleConnectionIsNoFailure: the second request goes over a new connection.
func TestClosedIdleConnectionIsNoFailure(t *testing.T) {
	var requests atomic.Int32
	c := senderForHandler(t, func(http.ResponseWriter, *http.Request) {
		if requests.Add(1) == 2 {
			panic(http.ErrAbortHandler)
		}
	})
	require.NoError(t, c.Send(t.Context(), event).Err())
	require.NoError(t, c.Send(t.Context(), event).Err())
}

// TestServerThatDropsEveryConnectionIsAnOutage, so it uses up no attempts.
func TestServerThatDropsEveryConnectionIsAnOutage(t *testing.T) {
	requireOutage := func(c *sender, cause string) {
		t.Helper()
		c.client.probeWait = time.Minute // a busy machine may be slow to hang up
		r := c.Send(t.Context(), event)
		require.Equal(t, dispatch.Outage, r.Verdict, r.Status)
		require.Contains(t, r.Status, cause)
	}
	forwarder, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer forwarder.Close()
	go func() {
		for conn, err := forwarder.Accept(); err == nil; conn, err = forwarder.Accept() {
			_ = conn.Close()
		}
	}()
	requireOutage(hookTo(t, "http://"+forwarder.Addr().String()), "no connection: ")
	requireOutage(hookTo(t, "https://"+forwarder.Addr().String()), "no connection: ")

	for _, http2 := range []bool{false, true} {
		srv := httptest.NewUnstartedServer(nil)
		srv.TLS, srv.EnableHTTP2 = &tls.Config{ClientAuth: tls.RequireAnyClientCert}, http2
		requireOutage(startTLSServer(t, srv), "no connection: ")
		requireOutage(hookTo(t, srv.URL), "certificate signed by unknown authority")
	}
}

// TestHeadersAreSentOrRefused: no configured header is dropped.
func TestHeadersAreSentOrRefused(t *testing.T) {
	got := make(chan *http.Request, 1)
	srv := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { got <- r }))
	defer srv.Close()
	for _, name := range []string{"host", "User-Agent", "content-type", "Accept", "Accept-Encoding", "Idempotency-Key", "Traceparent", "X_Shop"} {
		c := open(t, &Webhook{URL: srv.URL, Headers: map[string]string{name: "shop.example"}})
		require.NoError(t, c.Send(t.Context(), event).Err())
		r := testkit.Receive(t, got)
		r.Header.Set("Host", r.Host)
		require.Equal(t, []string{"shop.example"}, r.Header.Values(name), name)
	}
	for _, headers := range []map[string]string{{"content-length": "1"}, {"Webhook-Id": "1"}, {"Connection": "close"}, {"Host": "a b"}, {"A": "1", "a": "2"}, {"A": "1\r\nB: 2"}} {
		wrong := kind.SettingErrors((&Webhook{URL: srv.URL, Headers: headers}).Check())
		require.Len(t, wrong, 1, headers)
		require.Contains(t, wrong[0].Key, "headers.")
	}
}

func TestOldTLSServerIsExplained(t *testing.T) {
	for _, config := range []*tls.Config{
		{MaxVersion: tls.VersionTLS12, CipherSuites: []uint16{tls.TLS_RSA_WITH_AES_128_GCM_SHA256}},
		{MaxVersion: tls.VersionTLS12, CipherSuites: []uint16{tls.TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256}},
		{MinVersion: tls.VersionTLS10, MaxVersion: tls.VersionTLS11},
	} {
		srv := httptest.NewUnstartedServer(nil)
		srv.TLS = config
		r := startTLSServer(t, srv).Send(t.Context(), event)
		require.Equal(t, dispatch.Outage, r.Verdict)
		require.Contains(t, r.Status, "old TLS versions or ciphers")
	}
}

func TestUnusableAuthorityIsExplained(t *testing.T) {
	srv := httptest.NewTLSServer(nil)
	defer srv.Close()
	der := bytes.Clone(srv.Certificate().Raw)
	const version = "\xa0\x03\x02\x01\x02" // the serial number follows, after its tag and length
	der[bytes.Index(der, []byte(version))+len(version)+2] = 0x80
	w := &Webhook{URL: srv.URL, Network: network.Network{CA: testkit.PEMFile(t, "CERTIFICATE", der)}}
	require.ErrorContains(t, w.Check(), "negative serial number")
}
