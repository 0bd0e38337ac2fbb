package webhook

import (
	"crypto/tls"
	"crypto/x509"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/deliver/network"
	"outlog/internal/dev/testkit"
	"outlog/internal/engine/dispatch"
)

// TestClientCertificate is sent, and read again after the server has refused it.
func TestClientCertificate(t *testing.T) {
	cert, key := testkit.SelfSigned(t, "expired")
	renewed, renewedKey := testkit.SelfSigned(t, "renewed")
	trusted := x509.NewCertPool()
	require.NoError(t, network.AddAuthorities(trusted, renewed))
	srv := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.WriteString(w, r.TLS.PeerCertificates[0].Subject.CommonName)
	}))
	srv.TLS, srv.Config.ErrorLog = &tls.Config{ClientAuth: tls.RequireAndVerifyClientCert, ClientCAs: trusted}, log.New(io.Discard, "", 0)
	srv.StartTLS()
	defer srv.Close()
	c := open(t, &Webhook{URL: srv.URL, Network: network.Network{CA: testkit.PEMFile(t, "CERTIFICATE", srv.Certificate().Raw), Cert: cert, Key: key}})
	require.Error(t, c.Send(t.Context(), event).Err())

	require.NoError(t, os.Rename(renewed, cert))
	r := c.Send(t.Context(), event)
	require.Equal(t, dispatch.Outage, r.Verdict, "the key does not fit yet")
	require.NoError(t, os.Rename(renewedKey, key))
	r = c.Send(t.Context(), event)
	require.Equal(t, []any{dispatch.Delivered, "renewed"}, []any{r.Verdict, r.Response}, r.Status)
}

func TestConnectionSettingsAreChecked(t *testing.T) {
	cert, key := testkit.SelfSigned(t, "a")
	_, otherKey := testkit.SelfSigned(t, "b")
	for want, w := range map[string]Webhook{
		"ca: open ":                   {Network: network.Network{CA: "missing.pem"}},
		"contains no certificate":     {Network: network.Network{CA: key}},
		"cert: a client":              {Network: network.Network{Cert: cert}},
		"key: a private":              {Network: network.Network{Key: key}},
		"does not match":              {Network: network.Network{Cert: cert, Key: otherKey}},
		"ca: the URL does not use":    {URL: "http://localhost/", Network: network.Network{CA: cert}},
		"proxy: not a proxy":          {Proxy: "proxy.corp:3128"},
		"proxy: a proxy URL ends":     {Proxy: "http://me:x@hunter2/y@proxy.corp:3128"},
		"proxy: plain http":           {Proxy: "http://me:hunter2@proxy.example:3128"},
		"webhook: not an http or htt": {URL: "ftp://crm.example", Proxy: "http://proxy.corp:3128"},
	} {
		if w.URL == "" {
			w.URL = "https://crm.example"
		}
		require.ErrorContains(t, w.Check(), want)
		require.NotContains(t, w.Check().Error(), "hunter2")
	}
}

// TestProxy: the request goes through the configured proxy, which alone resolves the receiver's name.
func TestProxy(t *testing.T) {
	seen := make(chan string, 1)
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		seen <- r.Method + " " + r.RequestURI + " " + r.Header.Get("Proxy-Authorization")
		if r.Method == http.MethodConnect {
			w.WriteHeader(http.StatusForbidden)
		}
	}))
	defer proxy.Close()
	through := func(address string) dispatch.Result {
		return open(t, &Webhook{URL: address, Proxy: strings.Replace(proxy.URL, "//", "//me:pw@", 1)}).Send(t.Context(), event)
	}
	require.Equal(t, dispatch.Delivered, through("http://localhost:1/hook").Verdict)
	require.Equal(t, "POST http://localhost:1/hook Basic bWU6cHc=", testkit.Receive(t, seen))
	require.Equal(t, dispatch.Outage, through("https://localhost:1/hook").Verdict)
	require.Equal(t, "CONNECT localhost:1 Basic bWU6cHc=", testkit.Receive(t, seen))
}

// tunnel connects a proxy's client to a server until either closes its connection.
func tunnel(client net.Conn, server *httptest.Server) {
	upstream, err := net.Dial("tcp", server.Listener.Addr().String())
	if err != nil {
		return
	}
	go func() {
		_, _ = io.Copy(upstream, client)
		_ = upstream.Close()
	}()
	_, _ = io.Copy(client, upstream)
}

// TestProxyWithTLS: ca must cover the proxy and the receiver, and the receiver never sees the
// proxy's password. Both servers offer HTTP/2, which cannot carry this CONNECT.
func TestProxyWithTLS(t *testing.T) {
	startTLS := func(h http.HandlerFunc) *httptest.Server {
		srv := httptest.NewUnstartedServer(h)
		srv.EnableHTTP2, srv.Config.ErrorLog, srv.TLS = true, log.New(io.Discard, "", 0), &tls.Config{NextProtos: []string{"h2", "http/1.1"}}
		srv.StartTLS()
		t.Cleanup(srv.Close)
		return srv
	}
	receiver := startTLS(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.WriteString(w, "received "+r.URL.Path+r.Header.Get("Proxy-Authorization"))
	})
	seen := make(chan string, 4)
	proxy := startTLS(func(w http.ResponseWriter, r *http.Request) {
		seen <- r.Method + " " + r.RequestURI + " " + r.Header.Get("Proxy-Authorization")
		if conn, _, err := http.NewResponseController(w).Hijack(); err == nil {
			defer conn.Close()
			_, _ = io.WriteString(conn, "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
			if r.Method == http.MethodConnect {
				tunnel(conn, receiver)
			}
		}
	})
	through := func(address, ca string) dispatch.Result {
		return open(t, &Webhook{URL: address, Proxy: strings.Replace(proxy.URL, "//", "//me:pw@", 1), Network: network.Network{CA: ca}}).Send(t.Context(), event)
	}
	other, _ := testkit.SelfSigned(t, "other")
	require.Equal(t, dispatch.Outage, through(receiver.URL+"/hook", other).Verdict)
	require.Empty(t, seen, "a proxy that is not trusted gets no password")

	ca := testkit.PEMFile(t, "CERTIFICATE", proxy.Certificate().Raw) // all test servers have this certificate
	r := through(receiver.URL+"/hook", ca)
	require.Equal(t, []any{dispatch.Delivered, "received /hook"}, []any{r.Verdict, r.Response}, r.Status)
	require.Equal(t, "CONNECT "+receiver.Listener.Addr().String()+" Basic bWU6cHc=", testkit.Receive(t, seen))
	r = through("http://localhost:1/hook", ca)
	require.Equal(t, dispatch.Delivered, r.Verdict, r.Status)
	require.Equal(t, "POST http://localhost:1/hook Basic bWU6cHc=", testkit.Receive(t, seen))
}

// serveSOCKS serves one SOCKS5 client that logs in as me with the password pw (RFC 1928 and
// 1929) and asks for a host by name. It reports that name, and connects the client to server.
func serveSOCKS(conn net.Conn, server *httptest.Server, names chan<- string) {
	defer conn.Close()
	read := func(n byte) []byte {
		b := make([]byte, n)
		_, _ = io.ReadFull(conn, b)
		return b
	}
	field := func() string { return string(read(read(1)[0])) }
	read(1) // the version
	field() // the login methods
	_, _ = conn.Write([]byte{5, 2})
	read(1)
	if user, password := field(), field(); user != "me" || password != "pw" {
		_, _ = conn.Write([]byte{1, 1})
		return
	}
	_, _ = conn.Write([]byte{1, 0})
	if string(read(4)) != "\x05\x01\x00\x03" { // connect to a name
		return
	}
	names <- field()
	read(2) // the port
	_, _ = conn.Write([]byte{5, 0, 0, 1, 0, 0, 0, 0, 0, 0})
	tunnel(conn, server)
}

// TestSOCKSProxy: the proxy resolves the receiver's name, and a refused login is an outage.
func TestSOCKSProxy(t *testing.T) {
	receiver := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.WriteString(w, r.Host+r.URL.Path)
	}))
	defer receiver.Close()
	proxy, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer proxy.Close()
	names := make(chan string, 1)
	go func() {
		for conn, err := proxy.Accept(); err == nil; conn, err = proxy.Accept() {
			go serveSOCKS(conn, receiver, names)
		}
	}()
	through := func(password string) dispatch.Result {
		return open(t, &Webhook{URL: "http://localhost:1/hook", Proxy: "socks5://me:" + password + "@" + proxy.Addr().String()}).Send(t.Context(), event)
	}
	r := through("pw")
	require.Equal(t, []any{dispatch.Delivered, "localhost:1/hook"}, []any{r.Verdict, r.Response}, r.Status)
	require.Equal(t, "localhost", testkit.Receive(t, names))
	r = through("hunter2")
	require.Equal(t, dispatch.Outage, r.Verdict, r.Status)
	require.NotContains(t, r.Err().Error(), "hunter2")
}

// TestRenewedCertificateIsUsedAtOnce, and is sent although the server names another issuer.
func TestRenewedCertificateIsUsedAtOnce(t *testing.T) {
	cert, key := testkit.SelfSigned(t, "old")
	renewed, renewedKey := testkit.SelfSigned(t, "renewed")
	other, _ := testkit.SelfSigned(t, "other")
	named := x509.NewCertPool()
	require.NoError(t, network.AddAuthorities(named, other))
	srv := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.WriteString(w, r.TLS.PeerCertificates[0].Subject.CommonName)
	}))
	srv.TLS = &tls.Config{ClientAuth: tls.RequireAnyClientCert, ClientCAs: named}
	srv.StartTLS()
	defer srv.Close()
	c := open(t, &Webhook{URL: srv.URL, Network: network.Network{CA: testkit.PEMFile(t, "CERTIFICATE", srv.Certificate().Raw), Cert: cert, Key: key}})
	require.Equal(t, "old", c.Send(t.Context(), event).Response)
	require.NoError(t, os.Rename(renewed, cert))
	require.Equal(t, "old", c.Send(t.Context(), event).Response, "the key does not fit yet")
	require.NoError(t, os.Rename(renewedKey, key))
	require.NoError(t, os.Chtimes(key, time.Time{}, time.Unix(1, 0))) // file times are coarse
	require.Equal(t, "renewed", c.Send(t.Context(), event).Response)
}

func TestExpiringCertificates(t *testing.T) {
	cert, key := testkit.SelfSigned(t, "for an hour")
	n := network.Network{CA: cert, Cert: cert, Key: key}
	require.Empty(t, n.ExpiringCertificates(time.Now().Add(-14*24*time.Hour)))
	require.Regexp(t, `^ca: the certificate in .* expires at`, n.ExpiringCertificates(time.Now().Add(-13 * 24 * time.Hour))[0].Error())
	require.Regexp(t, `^cert: the certificate in .* expired at`, n.ExpiringCertificates(time.Now().Add(2 * time.Hour))[1].Error())
}

func TestNameThatNeedsMDNS(t *testing.T) {
	for name, want := range map[string]bool{"homeassistant.local": true, "HUB.LOCAL.": true, "crm.example": false} {
		err := network.ExplainError(&net.OpError{Op: "dial", Err: &net.DNSError{Name: name, Err: "no such host"}})
		require.Equal(t, want, strings.Contains(err.Error(), "mDNS"), name)
	}
}
