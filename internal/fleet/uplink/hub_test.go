package uplink

import (
	"bufio"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"net/url"
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/stretchr/testify/require"

	"outlog/broker"
	"outlog/internal/dev/testkit"
)

// testHub is a hub that echoes each request, with the sites a and b.
type testHub struct {
	*Hub
	t       *testing.T
	pin     string
	secrets sync.Map
}

func newKey(t *testing.T) (key *ecdsa.PrivateKey, pin string) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	pin, err = Pin(key)
	require.NoError(t, err)
	return key, pin
}

func startTestHub(t *testing.T) *testHub {
	key, pin := newKey(t)
	h := &testHub{t: t, pin: pin}
	h.secrets.Store("a", "secret-a")
	h.secrets.Store("b", "secret-b")
	var err error
	h.Hub, err = StartHub(HubOptions{Host: "127.0.0.1", Key: key, Subject: "up", Hash: func(_ context.Context, site string) ([]byte, error) {
		secret, ok := h.secrets.Load(site)
		if !ok {
			return nil, nil
		}
		sum := sha256.Sum256([]byte(secret.(string)))
		return sum[:], nil
	}})
	require.NoError(t, err)
	ready, ended := make(chan struct{}), make(chan error, 1)
	go func() {
		ended <- h.Line().Answer(t.Context(), []string{"up.*"}, Answers{Room: 1 << 20, Ready: func() { close(ready) },
			Answer: func(_ context.Context, _ string, request []byte) []byte { return request }})
	}()
	t.Cleanup(func() { require.NoError(t, testkit.Receive(t, ended)); h.Close() })
	testkit.Receive(t, ready)
	return h
}

func (h *testHub) line(site, secret, pin string) *Line {
	l, err := NewLine(broker.NATS{URL: "wss://" + h.Address(), Name: site}, "test", nil)
	require.NoError(h.t, err)
	l.LogIn(secret, pin)
	h.t.Cleanup(l.Close)
	return l
}

// client connects with the plain client library.
func (h *testHub) client(user, secret string) (*nats.Conn, error) {
	conn, err := nats.Connect("wss://"+h.Address(), nats.Secure(&tls.Config{InsecureSkipVerify: true}), nats.UserInfo(user, secret), nats.NoReconnect(),
		nats.Timeout(time.Minute), nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}))
	if err == nil {
		h.t.Cleanup(conn.Close)
	}
	return conn, err
}

func echo(t *testing.T, l *Line) error {
	response, err := l.Ask(t.Context(), "up."+l.connector.Options.Name, []byte("hello"))
	if err == nil {
		require.Equal(t, "hello", string(response))
	}
	return err
}

func TestHubChecksKeyAndSecret(t *testing.T) {
	t.Parallel()
	h := startTestHub(t)
	require.NoError(t, echo(t, h.line("a", "secret-a", h.pin)))

	_, otherPin := newKey(t)
	require.ErrorIs(t, echo(t, h.line("a", "secret-a", otherPin)), errPinMismatch)
	require.ErrorContains(t, echo(t, h.line("a", "secret-a", "")), "certificate", "without a pin an authority must vouch for the server")
	err := echo(t, h.line("a", "secret-b", h.pin))
	require.Error(t, err)
	require.NotContains(t, err.Error(), "secret-b")

	h.secrets.Store("*", "any")
	for _, login := range [][2]string{{"", ""}, {"a", ""}, {"c", ""}, {"*", "any"}, {headquartersUser, ""}, {headquartersUser, "secret-a"}} {
		_, err := h.client(login[0], login[1])
		require.Error(t, err, login)
	}
	_, err = StartHub(HubOptions{Host: "127.0.0.1", Port: int(netip.MustParseAddrPort(h.Address()).Port())})
	require.ErrorContains(t, err, "address already in use")
}

// TestHubEndsAConnectionThatSkipsTheLogin publishes without logging in.
func TestHubEndsAConnectionThatSkipsTheLogin(t *testing.T) {
	t.Parallel()
	h := startTestHub(t)
	conn, err := tls.Dial("tcp", h.Address(), &tls.Config{InsecureSkipVerify: true})
	require.NoError(t, err)
	defer conn.Close()
	require.NoError(t, conn.SetDeadline(time.Now().Add(testkit.Limit)))
	_, err = io.WriteString(conn, "GET / HTTP/1.1\r\nHost: hub\r\nUpgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: b3V0bG9nb3V0bG9nb3V0bA==\r\n\r\n")
	require.NoError(t, err)
	in := bufio.NewReader(conn)
	_, err = in.ReadString('}') // the end of the greeting
	require.NoError(t, err)
	const publish = "PUB up.a _INBOX_a.x 0\r\n\r\n"
	_, err = conn.Write(append([]byte{0x82, 0x80 | byte(len(publish)), 0, 0, 0, 0}, publish...)) // a binary frame with a mask of zeros
	require.NoError(t, err)
	rest, _ := io.ReadAll(in)
	require.Contains(t, string(rest), "Authorization Violation")
}

// TestHubConfinesASite tries every other subject with a site's login.
func TestHubConfinesASite(t *testing.T) {
	t.Parallel()
	conn, err := startTestHub(t).client("a", "secret-a")
	require.NoError(t, err)
	refused := func(err error, what, subject string) {
		require.NoError(t, errors.Join(err, conn.FlushTimeout(testkit.Limit)))
		require.ErrorContains(t, conn.LastError(), fmt.Sprintf("Violation for %s to %q", what, subject))
	}
	for _, subject := range []string{"up.a", "up.b", "up.*", "_INBOX_b.>", "_INBOX_ab.>", "$SYS.>", ">"} {
		_, err := conn.SubscribeSync(subject)
		refused(err, "Subscription", subject)
	}
	for _, subject := range []string{"up.b", "up.a.b", "_INBOX_b.x.1", "$JS.API.INFO", "$SYS.REQ.SERVER.PING"} {
		refused(conn.Publish(subject, nil), "Publish", subject)
	}
}

func TestHubExpelsRevokedSites(t *testing.T) {
	t.Parallel()
	h := startTestHub(t)
	busy := h.line("a", "secret-a", h.pin)
	require.NoError(t, echo(t, busy))
	idle, err := h.client("b", "secret-b")
	require.NoError(t, err)
	h.Expel(t.Context(), "b")
	require.NoError(t, idle.FlushTimeout(testkit.Limit), "its secret is still valid")

	h.secrets.Delete("a")
	require.Error(t, echo(t, busy), "the very next request is not answered")
	require.Eventually(t, func() bool { return errors.Is(echo(t, busy), nats.ErrAuthorization) }, testkit.Limit, 10*time.Millisecond)

	h.secrets.Store("b", "replaced")
	h.Expel(t.Context(), "b")
	require.Eventually(t, idle.IsClosed, testkit.Limit, 10*time.Millisecond)
	require.NoError(t, echo(t, h.line("b", "replaced", h.pin)))
}

func TestHubLimitsConnectionsOfASite(t *testing.T) {
	t.Parallel()
	h := startTestHub(t)
	var conns []*nats.Conn
	for range maxConnectionsPerSite + 1 {
		conn, err := h.client("a", "secret-a")
		require.NoError(t, err)
		conns = append(conns, conn)
	}
	require.Eventually(t, conns[0].IsClosed, testkit.Limit, 10*time.Millisecond)
	require.NoError(t, conns[1].FlushTimeout(testkit.Limit))
}

// TestLineThroughAProxy reaches the hub under a name that only the proxy knows.
func TestLineThroughAProxy(t *testing.T) {
	t.Parallel()
	h := startTestHub(t)
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodConnect || r.Host != "hq.invalid:443" || r.Header.Get("Proxy-Authorization") != "Basic c2hvcDpvcGVu" {
			w.WriteHeader(http.StatusProxyAuthRequired)
			return
		}
		hub, err := net.Dial("tcp", h.Address())
		if err != nil {
			w.WriteHeader(http.StatusBadGateway)
			return
		}
		defer hub.Close()
		site, _, err := http.NewResponseController(w).Hijack()
		if err != nil {
			return
		}
		defer site.Close()
		_, _ = io.WriteString(site, "HTTP/1.1 200 OK\r\n\r\n")
		go func() { _, _ = io.Copy(site, hub) }()
		_, _ = io.Copy(hub, site)
	}))
	defer proxy.Close()
	through := func(password string) error {
		l := h.line("a", "secret-a", h.pin)
		l.connector.Options.URL = "wss://hq.invalid"
		l.proxy = &url.URL{Scheme: "http", Host: proxy.Listener.Addr().String(), User: url.UserPassword("shop", password)}
		return echo(t, l)
	}
	require.NoError(t, through("open"))
	err := through("sesame")
	require.ErrorContains(t, err, "407")
	require.NotContains(t, err.Error(), "sesame")
}

// TestRejectionIsReadAfterABrokenPipe keeps writing to a server that has said why it closes.
func TestRejectionIsReadAfterABrokenPipe(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("other systems may drop unread data when a connection is reset")
	}
	server, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer server.Close()
	client, err := dialTCP(t.Context(), server.Addr().String())
	require.NoError(t, err)
	defer client.Close()
	conn, err := server.Accept()
	require.NoError(t, err)
	_, err = io.WriteString(conn, "-ERR\n")
	require.NoError(t, errors.Join(err, conn.Close()))
	for range 100 {
		_, err = io.WriteString(client, "PING")
		require.NoError(t, err)
	}
	text, err := bufio.NewReader(client).ReadString('\n')
	require.NoError(t, err)
	require.Equal(t, "-ERR\n", text)
}
