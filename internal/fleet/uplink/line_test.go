package uplink

import (
	"context"
	"crypto/tls"
	"fmt"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/stretchr/testify/require"

	"outlog/broker"
	"outlog/internal/dev/testkit"
	"outlog/internal/engine/natsconn"
)

// TestOneSenderCannotUseAllCapacity keeps a site's requests from ending, and sends one more.
func TestOneSenderCannotUseAllCapacity(t *testing.T) {
	t.Parallel()
	s := plainServer(t)
	line := func(name string) *Line {
		l, err := NewLine(broker.NATS{URL: s.ClientURL(), Name: name}, name, nil)
		require.NoError(t, err)
		t.Cleanup(l.Close)
		return l
	}
	ready, begun, ended := make(chan struct{}), make(chan struct{}, maxRequestsPerSender+1), make(chan error, 1)
	listener, flooding := line("hq"), line("a")
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	go func() {
		ended <- listener.Answer(ctx, []string{"up.*"}, Answers{Room: 1 << 20, Busy: []byte("busy"), Ready: func() { close(ready) },
			Answer: func(ctx context.Context, subject string, _ []byte) []byte {
				if subject == "up.a" {
					begun <- struct{}{}
					<-ctx.Done()
				}
				return []byte("done")
			}})
	}()
	testkit.Receive(t, ready)
	for range maxRequestsPerSender {
		go func() { _, _ = flooding.Ask(ctx, "up.a", nil) }()
		testkit.Receive(t, begun)
	}
	for l, want := range map[*Line]string{flooding: "busy", line("b"): "done"} {
		response, err := l.Ask(ctx, "up."+l.connector.Options.Name, nil)
		require.NoError(t, err)
		require.Equal(t, want, string(response))
	}
	stop()
	require.NoError(t, testkit.Receive(t, ended))
}

// TestConnectAfterItsContextHasEnded: the callback that ends the attempt may run after it has failed.
func TestConnectAfterItsContextHasEnded(t *testing.T) {
	l, err := NewLine(broker.NATS{URL: "nats://127.0.0.1:4222"}, "test", nil)
	require.NoError(t, err)
	defer l.Close()
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	for range 1000 {
		_, err := l.connector.ConnectToAny(ctx) // fails at once, without a connection
		require.ErrorIs(t, err, context.Canceled)
	}
}

func TestLineReconnectsToTheLastServerUnlessItHasLeftIt(t *testing.T) {
	t.Parallel()
	first, second := plainServer(t), plainServer(t)
	line, err := NewLine(broker.NATS{URL: first.ClientURL() + "," + second.ClientURL(), Name: "shop"}, "shop", nil)
	require.NoError(t, err)
	defer line.Close()
	connect := func() *lineSession {
		sess, err := line.connect(t.Context())
		require.NoError(t, err)
		return sess
	}
	original := connect()

	resetConnections(t, first, second)
	testkit.Receive(t, original.Ctx.Done())
	require.Equal(t, original.URL, connect().URL)

	for _, cause := range []error{natsconn.ErrSilent, ErrNoResponse, nats.ErrPermissionViolation} {
		left := connect()
		left.Cancel(fmt.Errorf("left: %w", cause))
		require.NotEqual(t, left.URL, connect().URL, cause)
	}
}

// resetConnections closes the connections of all clients from the servers' side.
func resetConnections(t *testing.T, servers ...*server.Server) {
	for _, s := range servers {
		clients, err := s.Connz(nil)
		require.NoError(t, err)
		for _, client := range clients.Conns {
			_ = s.DisconnectClientByID(client.Cid) // The client may have left already.
		}
	}
}

func TestUnknownAuthorityNamesTheSetting(t *testing.T) {
	certificate, err := tls.LoadX509KeyPair(testkit.SelfSigned(t, "server"))
	require.NoError(t, err)
	s := startServer(t, &server.Options{TLSConfig: &tls.Config{Certificates: []tls.Certificate{certificate}}})
	line, err := NewLine(broker.NATS{URL: s.ClientURL()}, "site", nil)
	require.NoError(t, err)

	_, err = line.Ask(testkit.Limited(t), "up.site", nil)

	require.ErrorContains(t, err, "--nats-ca")
}
