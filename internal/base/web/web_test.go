package web

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/json"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
)

var quiet = slog.New(slog.DiscardHandler)

func ok(w http.ResponseWriter, _ *http.Request) { WriteJSON(w, http.StatusOK, "ok") }

// sendRequest sends a real request to a server with handler.
func sendRequest(t *testing.T, handler http.Handler, method, path, host string, header http.Header) (*http.Response, string) {
	srv := httptest.NewServer(handler)
	defer srv.Close()
	r, err := http.NewRequestWithContext(t.Context(), method, srv.URL+path, nil)
	require.NoError(t, err)
	r.Host = host
	if header != nil {
		r.Header = header
	}
	client := srv.Client()
	client.CheckRedirect = func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	res, err := client.Do(r)
	require.NoError(t, err)
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	require.NoError(t, err)
	return res, string(body)
}

// requireProblem checks a refusal against RFC 9457.
func requireProblem(t *testing.T, res *http.Response, body string, status int, field string) {
	t.Helper()
	require.Equal(t, status, res.StatusCode, body)
	require.Equal(t, "application/problem+json", res.Header.Get("Content-Type"))
	var p Problem
	require.NoError(t, json.Unmarshal([]byte(body), &p))
	require.Equal(t, status, p.Status)
	require.NotEmpty(t, p.Title)
	require.NotEmpty(t, p.Detail)
	require.Equal(t, field, p.Field)
}

func TestGuard(t *testing.T) {
	const token = "s3cret-token"
	bearer := func(v string) http.Header { return http.Header{"Authorization": {v}} }
	password := func(v string) http.Header {
		return bearer("Basic " + base64.StdEncoding.EncodeToString([]byte("anybody:"+v)))
	}
	for _, c := range []struct {
		name, method, host, path string
		header                   http.Header
		token                    string
		status                   int
		field                    string
	}{
		{name: "localhost", host: "localhost", status: 200},
		{name: "with a port", host: "LocalHost:1234", status: 200},
		{name: "IPv4", host: "127.0.0.1:80", status: 200},
		{name: "IPv6", host: "[::1]:80", status: 200},
		{name: "IPv6 without port", host: "[::1]", status: 200},
		{name: "configured", host: "orders.example:8080", status: 200},
		{name: "foreign", host: "evil.example:8080", status: 421, field: "Host"},
		{name: "foreign with a familiar start", host: "localhost.evil.example", status: 421, field: "Host"},
		{name: "foreign address", host: "10.0.0.1", status: 421, field: "Host"},
		{name: "foreign liveness", path: livenessPath, host: "evil.example", status: 421, field: "Host"},

		{name: "no token", token: token, status: 401, field: "Authorization"},
		{name: "right token", token: token, header: bearer("Bearer " + token), status: 200},
		{name: "scheme in any case", token: token, header: bearer("bearer " + token), status: 200},
		{name: "wrong token", token: token, header: bearer("Bearer " + token + "x"), status: 401, field: "Authorization"},
		{name: "empty token", token: token, header: bearer("Bearer "), status: 401, field: "Authorization"},
		{name: "as a browser's password", token: token, header: password(token), status: 200},
		{name: "wrong password", token: token, header: password(token + "x"), status: 401, field: "Authorization"},
		{name: "other scheme", token: token, header: bearer("Digest " + token), status: 401, field: "Authorization"},
		{name: "liveness needs none", token: token, path: livenessPath, status: 200},
		{name: "readiness does", token: token, path: "/readyz", status: 401, field: "Authorization"},
		{name: "posting to liveness does", token: token, method: "POST", path: livenessPath, status: 401, field: "Authorization"},

		{name: "program posts", method: "POST", status: 200},
		{name: "own page posts", method: "POST", host: "localhost:80", header: http.Header{"Origin": {"http://localhost:80"}}, status: 200},
		{name: "foreign page posts", method: "POST", header: http.Header{"Origin": {"http://evil.example"}}, status: 403, field: "Origin"},
		{name: "foreign page posts, new browser", method: "POST", header: http.Header{"Sec-Fetch-Site": {"cross-site"}}, status: 403, field: "Origin"},
		{name: "foreign page reads", header: http.Header{"Sec-Fetch-Site": {"cross-site"}}, status: 200},
	} {
		t.Run(c.name, func(t *testing.T) {
			if c.method == "" {
				c.method = "GET"
			}
			if c.path == "" {
				c.path = "/"
			}
			if c.host == "" {
				c.host = "localhost"
			}
			h := Guard(http.HandlerFunc(ok), Access{Addr: "Orders.example:80", Token: c.token})
			res, body := sendRequest(t, h, c.method, c.path, c.host, c.header)
			require.NotContains(t, body, token)
			if c.status == http.StatusOK {
				require.Equal(t, c.status, res.StatusCode, body)
				return
			}
			requireProblem(t, res, body, c.status, c.field)
			require.Equal(t, c.status == 401, len(res.Header.Values("WWW-Authenticate")) == 2)
		})
	}
}

// TestGuardOnEveryInterface: the names of this machine are unknown; without a token only
// loopback is asked for.
func TestGuardOnEveryInterface(t *testing.T) {
	for _, addr := range []string{":80", "0.0.0.0:80", "[::]:80"} {
		for token, status := range map[string]int{"": http.StatusMisdirectedRequest, "s3cret": http.StatusOK} {
			h := Guard(http.HandlerFunc(ok), Access{Addr: addr, Token: token})
			res, body := sendRequest(t, h, "GET", "/", "box.lan:8080", http.Header{"Authorization": {"Bearer " + token}})
			require.Equal(t, status, res.StatusCode, body)
		}
	}
}

// TestGuardBehindAProxy: the proxy on this machine passes its own host name on.
func TestGuardBehindAProxy(t *testing.T) {
	h := Guard(http.HandlerFunc(ok), Access{Addr: "127.0.0.1:8080", PublicHost: "Shop.example.com"})
	for host, status := range map[string]int{"shop.example.com": 200, "shop.example.com:443": 200, "localhost": 200, "other.example.com": 421} {
		res, body := sendRequest(t, h, "GET", "/", host, nil)
		require.Equal(t, status, res.StatusCode, "%q: %s", host, body)
	}
}

func TestCheckListen(t *testing.T) {
	for _, c := range []struct {
		addr, token string
		ok          bool
	}{
		{"127.0.0.1:8080", "", true},
		{"127.0.0.2:0", "", true},
		{"localhost:8080", "", true},
		{"[::1]:8080", "", true},
		{"[::ffff:127.0.0.1]:8080", "", true},
		{":8080", "", false},
		{"0.0.0.0:8080", "", false},
		{"[::]:8080", "", false},
		{"192.168.1.5:8080", "", false},
		{"orders.example:8080", "", false},
		{"0.0.0.0:8080", "s3cret", true},
		{"127.0.0.1:8080", "s3cret", true},
		{"127.0.0.1:8080", "s3 cret", false},
		{"0.0.0.0:8080", "s3cret\n", false},
		{"8080", "", false},
		{"127.0.0.1", "", false},
	} {
		t.Run(c.addr+" "+c.token, func(t *testing.T) {
			err := CheckListen(c.addr, c.token)
			if c.ok {
				require.NoError(t, err)
				return
			}
			require.ErrorContains(t, err, strconv.Quote(c.addr))
			require.NotContains(t, err.Error(), "s3")
		})
	}
}

func TestMux(t *testing.T) {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /things/{id}", func(w http.ResponseWriter, r *http.Request) {
		if r.PathValue("id") == "0" {
			WriteProblem(w, http.StatusNotFound, "No such thing", "it never was", "id")
			return
		}
		WriteJSON(w, http.StatusOK, r.PathValue("id"))
	})
	h := Mux(mux)

	res, body := sendRequest(t, h, "GET", "/things/7", "", nil)
	require.Equal(t, 200, res.StatusCode)
	require.Equal(t, "\"7\"\n", body)
	res, body = sendRequest(t, h, "GET", "/things/0", "", nil)
	requireProblem(t, res, body, 404, "id")
	res, body = sendRequest(t, h, "GET", "/other", "", nil)
	requireProblem(t, res, body, 404, "")
	res, body = sendRequest(t, h, "DELETE", "/things/7", "", nil)
	requireProblem(t, res, body, 405, "")
	require.Equal(t, "GET, HEAD", res.Header.Get("Allow"))
	res, _ = sendRequest(t, h, "GET", "/x/../things/7", "", nil)
	require.Equal(t, "/things/7", res.Header.Get("Location"))
}

func TestRecover(t *testing.T) {
	var logged bytes.Buffer
	h := func(f http.HandlerFunc) http.Handler { return Recover(slog.New(slog.NewTextHandler(&logged, nil)), f) }

	res, body := sendRequest(t, h(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Etag", "stale")
		panic("boom")
	}), "GET", "/", "", nil)
	requireProblem(t, res, body, 500, "")
	require.NotContains(t, body, "boom")
	require.Empty(t, res.Header.Get("Etag"))
	require.Contains(t, logged.String(), "boom")
	require.Contains(t, logged.String(), "web_test.go")

	srv := httptest.NewServer(h(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = w.Write([]byte("half"))
		http.NewResponseController(w).Flush()
		panic("boom")
	}))
	defer srv.Close()
	half, err := http.Get(srv.URL)
	require.NoError(t, err)
	defer half.Body.Close()
	_, err = io.ReadAll(half.Body)
	require.ErrorIs(t, err, io.ErrUnexpectedEOF)
}

func TestHealth(t *testing.T) {
	var reasons []string
	mux := http.NewServeMux()
	RegisterHealth(mux, func() bool { return false }, func(context.Context) (_, _ []string) { return reasons, nil })

	res, body := sendRequest(t, mux, "GET", "/readyz", "", nil)
	require.Equal(t, 200, res.StatusCode)
	require.JSONEq(t, `{"ready":true,"reasons":[]}`, body)
	reasons = []string{"the broker is starting"}
	res, body = sendRequest(t, mux, "GET", "/readyz", "", nil)
	require.Equal(t, 503, res.StatusCode)
	require.JSONEq(t, `{"ready":false,"reasons":["the broker is starting"]}`, body)
	res, _ = sendRequest(t, mux, "GET", "/healthz", "", nil)
	require.Equal(t, 200, res.StatusCode)
}

// TestServe stops a server while a request is in flight.
func TestServe(t *testing.T) {
	for _, c := range []struct {
		name     string
		drain    time.Duration
		finishes bool
	}{
		{"a request that ends is waited for", time.Minute, true},
		{"a request that does not is cut off", time.Millisecond, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			ln, err := net.Listen("tcp", "127.0.0.1:0")
			require.NoError(t, err)
			entered, release := make(chan struct{}), make(chan struct{})
			cut := make(chan struct{})
			handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				close(entered)
				select {
				case <-release:
					ok(w, r)
				case <-r.Context().Done():
					close(cut)
				}
			})
			ctx, cancel := context.WithCancel(t.Context())
			stopped, answered := make(chan error, 1), make(chan error, 1)
			go func() { stopped <- Serve(ctx, ln, handler, c.drain, quiet) }()
			go func() {
				res, err := http.Get("http://" + ln.Addr().String())
				if err == nil {
					err = res.Body.Close()
				}
				answered <- err
			}()
			testkit.Receive(t, entered)
			cancel()
			if c.finishes {
				close(release)
				require.NoError(t, testkit.Receive(t, stopped))
				require.NoError(t, testkit.Receive(t, answered))
				return
			}
			require.NoError(t, testkit.Receive(t, stopped))
			require.Error(t, testkit.Receive(t, answered))
			testkit.Receive(t, cut)
		})
	}
}

// TestServeBrokenListener reports a listener that fails by itself.
func TestServeBrokenListener(t *testing.T) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	require.NoError(t, ln.Close())
	require.ErrorIs(t, Serve(t.Context(), ln, http.HandlerFunc(ok), time.Second, quiet), net.ErrClosed)
}

// TestServeUnusedConnection holds a connection open on which no request was
// sent; a stop must neither wait for it nor report it.
func TestServeUnusedConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ln := make(pipeListener)
		ctx, cancel := context.WithCancel(t.Context())
		stopped := make(chan error, 1)
		go func() { stopped <- Serve(ctx, ln, http.HandlerFunc(ok), time.Minute, quiet) }()
		client, server := net.Pipe()
		defer client.Close()
		ln <- server
		synctest.Wait()

		start := time.Now()
		cancel()
		require.NoError(t, <-stopped)
		require.Less(t, time.Since(start), time.Second)
	})
}

// TestServeLimitsClients: a client above the limit replaces an idle one, and waits if
// none is idle.
func TestServeLimitsClients(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ln := make(pipeListener)
		ctx, cancel := context.WithCancel(t.Context())
		stopped, answer := make(chan error, 1), make(chan struct{})
		wait := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			select {
			case <-answer:
			case <-r.Context().Done():
			}
		})
		go func() { stopped <- Serve(ctx, ln, wait, time.Second, quiet) }()
		connect := func() (client net.Conn, accepted bool) {
			synctest.Wait()
			client, server := net.Pipe()
			select {
			case ln <- server:
				go func() { _, _ = io.Copy(io.Discard, client) }()
				return client, true
			default:
				return nil, false
			}
		}
		clients := make([]net.Conn, maxClients)
		for i := range clients {
			clients[i], _ = connect()
			require.NotNil(t, clients[i])
		}
		next, accepted := connect() // in place of an unused one
		require.True(t, accepted)
		for _, c := range append(clients, next) {
			_, _ = io.WriteString(c, "GET / HTTP/1.1\r\nHost: localhost\r\n\r\n") // fails for that one
		}
		waits, accepted := connect()
		require.True(t, accepted)
		_, accepted = connect()
		require.False(t, accepted)
		require.NoError(t, next.Close()) // its place is free, and the next connection keeps it
		synctest.Wait()
		_, err := io.WriteString(waits, "GET / HTTP/1.1\r\nHost: localhost\r\n\r\n")
		require.NoError(t, err)
		_, accepted = connect()
		require.True(t, accepted)
		_, accepted = connect()
		require.False(t, accepted)
		answer <- struct{}{}
		_, accepted = connect()
		require.True(t, accepted)
		close(answer)
		cancel()
		require.NoError(t, <-stopped)
	})
}

// pipeListener is a listener in memory.
type pipeListener chan net.Conn

func (p pipeListener) Accept() (net.Conn, error) {
	if conn, open := <-p; open {
		return conn, nil
	}
	return nil, net.ErrClosed
}

func (p pipeListener) Close() error { close(p); return nil }

func (pipeListener) Addr() net.Addr { return &net.TCPAddr{} }

func TestJSONTimesAreInUTC(t *testing.T) {
	w := httptest.NewRecorder()
	WriteJSON(w, http.StatusOK, time.Date(2026, 3, 1, 13, 0, 0, 0, time.FixedZone("CET", 3600)))
	require.JSONEq(t, `"2026-03-01T12:00:00Z"`, w.Body.String())
}
