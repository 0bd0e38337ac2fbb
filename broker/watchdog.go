package broker

import (
	"context"
	"net"
	"sync/atomic"
	"time"

	"outlog/internal/base/retry"
)

const (
	// deadAfterTimeouts is for how many PublishTimeouts an external server may send nothing while
	// a response is due. That is 15 s by default.
	deadAfterTimeouts = 3

	// checksPerTimeout is how often the watchdog checks the connection in one PublishTimeout.
	checksPerTimeout = 5

	// maxExchangeTime ends any exchange, because the client library requires a deadline.
	maxExchangeTime = 3 * time.Hour
)

// socket is the current TCP connection below a NATS connection. The watchdog uses it directly,
// because the client library holds its lock while a write is blocked.
type socket struct {
	conn  atomic.Pointer[countingConn]
	reads atomic.Int64

	// uploadBytes is the largest payload that awaits its acknowledgement.
	uploadBytes atomic.Int64
}

type countingConn struct {
	net.Conn
	reads *atomic.Int64
}

func (c *countingConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if n > 0 {
		c.reads.Add(1)
	}
	return n, err
}

// track wraps dial, so that s always refers to the latest connection and counts its reads.
func (s *socket) track(dial dialFunc) dialFunc {
	return func(network, address string) (net.Conn, error) {
		conn, err := dial(network, address)
		if err != nil {
			return nil, err
		}

		counting := &countingConn{Conn: conn, reads: &s.reads}
		s.conn.Store(counting)
		return counting, nil
	}
}

// interruptAfter closes the connection if the caller has not called finished within grace after ctx
// has ended. Nothing else ends a blocked write, because the client library ignores ctx.
func (s *socket) interruptAfter(ctx context.Context, grace time.Duration) (finished func()) {
	running, cancel := context.WithCancel(context.Background())
	stop := context.AfterFunc(ctx, func() {
		if retry.Sleep(running, grace) {
			_ = s.conn.Load().Close() // It may be closed already.
		}
	})

	return func() {
		stop()
		cancel()
	}
}

// watchExchange returns the context for an exchange with an external server. A fixed timeout
// would fail on a slow link. So the context ends when the connection is dead, or when the
// server has had the request for PublishTimeout.
//
// The caller calls sent once the request is written or about to be, and done at the end.
func (b *Broker) watchExchange(ctx context.Context, conn *connection) (_ context.Context, markSent, done func()) {
	ctx, cancel := context.WithTimeout(ctx, maxExchangeTime)
	go func() {
		defer cancel()
		if b.awaitSilence(ctx, conn.socket) {
			b.dropConnections(conn.socket)
		}
	}()

	markSent = func() {
		go func() {
			defer cancel()
			b.awaitOverdue(ctx, conn)
		}()
	}
	return ctx, markSent, cancel
}

// awaitSilence returns true once the server has sent nothing for too long, and false when ctx
// ends. A server is silent while it receives a message, and buffers on the way hide how far
// that has got. So a large message gets the time that it needs on the slowest link.
func (b *Broker) awaitSilence(ctx context.Context, s *socket) bool {
	reads, silentSince := s.reads.Load(), time.Now()
	for retry.Sleep(ctx, b.opts.PublishTimeout/checksPerTimeout) {
		if current := s.reads.Load(); current != reads {
			reads, silentSince = current, time.Now()
		}

		uploadTime := time.Duration(s.uploadBytes.Load()) * time.Second / slowestLinkBytesPerSecond
		if time.Since(silentSince) > deadAfterTimeouts*b.opts.PublishTimeout+uploadTime {
			return true
		}
	}
	return false
}

// awaitOverdue returns when a response is overdue, or when ctx or the connection ends. Pings
// queue behind other data. So the first pong shows that the request has arrived, and the second
// that no response is still on its way. A prompt response needs neither.
func (b *Broker) awaitOverdue(ctx context.Context, conn *connection) {
	var roundTrip time.Duration
	for _, delay := range []time.Duration{b.opts.PublishTimeout / checksPerTimeout, b.opts.PublishTimeout} {
		if !retry.Sleep(ctx, delay) {
			return
		}

		pingedAt := time.Now()
		if err := conn.nc.FlushWithContext(ctx); err != nil {
			return
		}
		roundTrip = time.Since(pingedAt)
	}

	// A slow pong may have arrived just behind the response. The client library passes that on in
	// another goroutine, which must not lose the race against the cancellation.
	retry.Sleep(ctx, min(roundTrip, b.opts.PublishTimeout))
}

// dropConnections closes all connections to the server of a dead socket. The client library
// then reconnects, and tries the cluster's other servers first.
func (b *Broker) dropConnections(dead *socket) {
	server := dead.conn.Load().RemoteAddr().String()
	b.log.Warn("the NATS server does not respond; reconnecting", "server", server)

	for _, s := range b.sockets {
		if conn := s.conn.Load(); conn != nil && conn.RemoteAddr().String() == server {
			_ = conn.Close() // It may be closed already.
		}
	}
}
