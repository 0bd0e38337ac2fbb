package broker

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/relay"
)

// slowProxy carries about 40 KiB a second to a NATS server, and back.
type slowProxy struct {
	server      *server.Server
	connections atomic.Int32
	deadThrough atomic.Int32 // Connections up to this number stay open, and carry nothing.
	pause       sync.RWMutex // While it is locked, the proxy stops reading.
	nextDelay   atomic.Int64 // The next bytes are held for this many nanoseconds.
}

func startExternalServer(t *testing.T) *server.Server {
	s, err := server.NewServer(&server.Options{Host: "127.0.0.1", Port: server.RANDOM_PORT, NoSigs: true, JetStream: true, StoreDir: t.TempDir()})
	require.NoError(t, err)
	s.Start()
	t.Cleanup(s.Shutdown)
	require.True(t, s.ReadyForConnections(testkit.Limit))
	return s
}

func upBehindSlowProxy(t *testing.T) (*slowProxy, *Broker, relay.Publisher) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { _ = listener.Close() })
	proxy := &slowProxy{server: startExternalServer(t)}
	go proxy.serve(listener)

	o := fastOptions(t)
	o.NATS.URL = "nats://" + listener.Addr().String()
	o.PublishTimeout = time.Second
	b, publisher, _ := startBroker(t, o)
	return proxy, b, publisher
}

func (p *slowProxy) serve(listener net.Listener) {
	for {
		client, err := listener.Accept()
		if err != nil {
			return
		}
		backend, err := net.Dial("tcp", p.server.Addr().String())
		if err != nil {
			return
		}

		number := p.connections.Add(1)
		go p.carry(number, client, backend)
		go p.carry(number, backend, client)
	}
}

func (p *slowProxy) carry(number int32, from, to net.Conn) {
	defer to.Close()
	buffer := make([]byte, 1<<10)
	for {
		n, err := from.Read(buffer)
		if err != nil {
			return
		}
		p.pause.RLock()
		isAlive := number > p.deadThrough.Load()
		p.pause.RUnlock()

		if isAlive {
			time.Sleep(time.Duration(p.nextDelay.Swap(0)))
			_, _ = to.Write(buffer[:n])
			time.Sleep(25 * time.Millisecond)
		}
	}
}

func TestSlowConnectionIsKept(t *testing.T) {
	t.Parallel()
	proxy, _, publisher := upBehindSlowProxy(t)
	connections := proxy.connections.Load()
	large := message(1)
	large.Record.Payload = make([]byte, 160<<10) // It takes four times PublishTimeout.

	_, err := publisher.Append(testkit.Limited(t), 0, []relay.Message{large})
	require.NoError(t, err)

	// The first Get looks up the stream. If that outlasts the watchdog's first ping, its last ping
	// queues behind the message.
	proxy.nextDelay.Store(int64(500 * time.Millisecond))
	_, err = publisher.Get(testkit.Limited(t), 1)
	require.NoError(t, err)
	require.Equal(t, connections, proxy.connections.Load())
}

func TestDeadConnectionIsReplaced(t *testing.T) {
	t.Parallel()
	proxy, _, publisher := upBehindSlowProxy(t)
	proxy.deadThrough.Store(proxy.connections.Load())

	require.Eventually(t, func() bool {
		_, err := publisher.Append(t.Context(), 0, []relay.Message{message(1)})
		return err == nil
	}, testkit.Limit, 10*time.Millisecond)
}

func TestLostPublishTimesOutOnALiveConnection(t *testing.T) {
	t.Parallel()
	proxy, b, publisher := upBehindSlowProxy(t)
	connections := proxy.connections.Load()
	_, err := publisher.Append(t.Context(), 0, []relay.Message{message(1)})
	require.NoError(t, err)

	// A subscriber that never responds takes the place of the stream.
	conn, err := nats.Connect(proxy.server.ClientURL())
	require.NoError(t, err)
	defer conn.Close()
	_, err = conn.SubscribeSync("outlog.>")
	require.NoError(t, err)
	_, err = conn.Request("$JS.API.STREAM.DELETE."+b.StreamName(), nil, testkit.Limit)
	require.NoError(t, err)

	_, err = publisher.Append(t.Context(), 1, []relay.Message{message(2)})
	require.ErrorIs(t, err, relay.ErrOutage)

	require.NoError(t, publisher.Recreate(t.Context(), 2))
	_, err = publisher.Append(t.Context(), 1, []relay.Message{message(2)})
	require.NoError(t, err)
	require.Equal(t, connections, proxy.connections.Load())
}

func TestTailEndsWithContextWhileAWriteIsBlocked(t *testing.T) {
	t.Parallel()
	_, b, _ := upBehindSlowProxy(t)

	// The health check holds connMu while it waits for the client library's lock.
	b.connMu.Lock()
	defer b.connMu.Unlock()
	ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
	defer cancel()

	err := awaitReturn(t, func() error {
		_, err := b.Tail(ctx)
		return err
	})

	require.ErrorIs(t, err, relay.ErrOutage)
}

func TestAppendEndsWithContextWhileAWriteIsBlocked(t *testing.T) {
	t.Parallel()
	proxy, b, started := upBehindSlowProxy(t)
	conn, err := b.connection(relayConnName)
	require.NoError(t, err)
	proxy.pause.Lock()
	defer proxy.pause.Unlock()
	proxy.deadThrough.Store(proxy.connections.Load())

	// This is more than the system's buffers hold.
	window, payload := messages(1, 100), make([]byte, 900<<10)
	for i := range window {
		window[i].Record.Payload = payload
	}
	ctx, cancel := context.WithTimeout(t.Context(), 500*time.Millisecond)
	defer cancel()

	err = awaitReturn(t, func() error {
		_, err := started.(*publisher).sendWindow(ctx, conn, 0, window)
		return err
	})

	require.Error(t, err)
}

// awaitReturn returns the result of call, and fails the test if call hangs.
func awaitReturn(t *testing.T, call func() error) error {
	t.Helper()
	var err error
	require.True(t, finishesWithin(testkit.Limit, func() { err = call() }), "the call does not return")
	return err
}
