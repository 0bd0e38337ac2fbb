package uplink

import (
	"context"
	"errors"
	"net"
	"testing"
	"time"

	"outlog/broker"
	"outlog/internal/dev/testkit"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/stretchr/testify/require"
)

// plainServer runs a NATS server without JetStream until the test ends.
func plainServer(t *testing.T) *server.Server { return startServer(t, &server.Options{}) }

func startServer(t *testing.T, opts *server.Options) *server.Server {
	opts.Host = "127.0.0.1"
	opts.Port = server.RANDOM_PORT
	opts.NoSigs = true
	opts.NoLog = true

	s, err := server.NewServer(opts)
	require.NoError(t, err)
	s.Start()
	t.Cleanup(func() { s.Shutdown(); s.WaitForShutdown() })
	require.True(t, s.ReadyForConnections(testkit.Limit))
	return s
}

// TestRejectedConnectionsBackOff: a site on a mobile line pays for each connection, also for
// those that a server ends because a permission is missing.
func TestRejectedConnectionsBackOff(t *testing.T) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer ln.Close()
	connections := make(chan struct{}, 10)
	go func() {
		for c, err := ln.Accept(); err == nil; c, err = ln.Accept() {
			connections <- struct{}{}
			_, _ = c.Write([]byte("-ERR 'Authorization Violation'\r\n"))
			_ = c.Close()
		}
	}()
	l, err := NewLine(broker.NATS{URL: "nats://" + ln.Addr().String()}, "test", nil)
	require.NoError(t, err)
	ask := func() {
		t.Helper()
		_, err := l.Ask(t.Context(), "up.shop", nil)
		require.Error(t, err)
	}
	ask()
	ask()
	require.Len(t, connections, 2, "the first refusals are tried again at once")

	l.lastRejection.Store(&rejection{since: time.Now().Add(-time.Hour), err: errors.New("refused")})
	ask()
	require.Len(t, connections, 3)
	for range 3 {
		ask()
	}
	require.Len(t, connections, 3)
	require.WithinDuration(t, time.Now().Add(maxRejectionBackoff), l.lastRejection.Load().retryAt, time.Minute)
}

// TestResponsesGoToInboxesOnly: a site must not make headquarters publish onto a stream, or into
// another site's inbox.
func TestResponsesGoToInboxesOnly(t *testing.T) {
	s := plainServer(t)
	l, err := NewLine(broker.NATS{URL: s.ClientURL()}, "test", nil)
	require.NoError(t, err)
	defer l.Close()
	site, err := nats.Connect(s.ClientURL(), nats.CustomInboxPrefix("_INBOX_shop"))
	require.NoError(t, err)
	defer site.Close()

	ctx, stop := context.WithCancel(testkit.Limited(t))
	defer stop()
	asked := make(chan string, 8)
	_ = l.Answer(ctx, []string{"up.*"}, Answers{Room: 1 << 10, // returns once all that it took is answered
		Answer: func(_ context.Context, _ string, question []byte) []byte { asked <- string(question); return question },
		Ready: func() {
			defer stop()
			for _, reply := range []string{"outlog.order.Placed", "_INBOX_other.x.1", "_INBOX_shop-2.x.1", "_INBOX.x"} {
				require.NoError(t, site.PublishRequest("up.shop", reply, []byte(reply)))
			}
			_, err := site.RequestWithContext(ctx, "up.shop", []byte("inbox"))
			require.NoError(t, err)
		}})
	require.Len(t, asked, 1)
	require.Equal(t, "inbox", testkit.Receive(t, asked))
}

// TestRequestOverCapacityGetsBusyResponse gets Busy at once, while an earlier one is being answered. A question
// that is larger than the room is answered when it is alone.
func TestRequestOverCapacityGetsBusyResponse(t *testing.T) {
	t.Parallel()
	s := plainServer(t)
	line := func() *Line {
		l, err := NewLine(broker.NATS{URL: s.ClientURL(), Name: "q"}, t.Name(), nil)
		require.NoError(t, err)
		t.Cleanup(l.Close)
		return l
	}
	ctx, stop := context.WithCancel(testkit.Limited(t))
	defer stop()
	ready, begun, goOn, ended := make(chan struct{}), make(chan struct{}), make(chan struct{}), make(chan error, 1)
	answering, asking := line(), line()
	go func() {
		ended <- answering.Answer(ctx, []string{"q"}, Answers{Room: 4, Busy: []byte("busy"), Ready: func() { close(ready) },
			Answer: func(ctx context.Context, _ string, question []byte) []byte {
				close(begun)
				select {
				case <-goOn:
				case <-ctx.Done():
				}
				return question
			}})
	}()
	testkit.Receive(t, ready)
	ask := func(question string) string {
		answer, err := asking.Ask(ctx, "q", []byte(question))
		if err != nil {
			return err.Error()
		}
		return string(answer)
	}
	first := make(chan string, 1)
	go func() { first <- ask("more than the room") }()
	testkit.Receive(t, begun)
	require.Equal(t, "busy", ask("?"))
	close(goOn)
	require.Equal(t, "more than the room", testkit.Receive(t, first))
	stop()
	require.NoError(t, testkit.Receive(t, ended))
}
