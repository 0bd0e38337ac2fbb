package broker

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// connection is one of the broker's two client connections. It is closed when the embedded server
// stops, but reconnects to an external server automatically.
type connection struct {
	nc     *nats.Conn
	js     jetstream.JetStream
	socket *socket

	// denied ends when the server reports a missing permission, which its cause names. The client
	// library does not fail the request in that case, and would wait until it times out.
	denied context.Context
}

// explainError replaces err with the missing permission, if the server has reported one.
// Otherwise it adds a hint to err.
func (c *connection) explainError(err error) error {
	return cmp.Or(context.Cause(c.denied), withHint(err))
}

// withHint adds advice to those errors of the client library that a wrong setting can cause.
func withHint(err error) error {
	if _, ok := errors.AsType[x509.UnknownAuthorityError](err); ok {
		return fmt.Errorf("%w; set the CA certificate with --nats-ca, ca in outlog.yaml, or NATS.CA", err)
	}
	if errors.Is(err, context.Canceled) {
		return fmt.Errorf("no response from the server: %w", err)
	}
	if errors.Is(err, nats.ErrNoResponders) {
		return fmt.Errorf("%w; JetStream is starting, or is off for this server or account (nats-server -js)", err)
	}
	return err
}

// dialFunc adapts a function to nats.CustomDialer.
type dialFunc func(network, address string) (net.Conn, error)

func (d dialFunc) Dial(network, address string) (net.Conn, error) { return d(network, address) }

// dialEmbedded connects to the current embedded server. The client library's own in-process
// option would keep using the old server after a restart.
//
// It does not wait for a server that is down, because the client library holds its lock while
// it dials.
func (b *Broker) dialEmbedded(string, string) (net.Conn, error) {
	b.mu.Lock()
	s := b.server
	b.mu.Unlock()

	if s == nil {
		return nil, ErrDown
	}
	return s.InProcessConn()
}

// externalDialer returns a dialer whose connections are closed when ctx ends. Otherwise a server
// that accepts a connection and then stays silent would delay the shutdown.
func externalDialer(ctx context.Context, timeout time.Duration) dialFunc {
	return func(network, address string) (net.Conn, error) {
		conn, err := (&net.Dialer{Timeout: timeout}).DialContext(ctx, network, address)
		if err != nil {
			return nil, err
		}
		return closeWithContext(ctx, conn), nil
	}
}

// closeWithContext returns a connection that is closed when ctx ends.
func closeWithContext(ctx context.Context, conn net.Conn) net.Conn {
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
	return &contextConn{Conn: conn, stopAfterFunc: stop}
}

// contextConn is the result of closeWithContext. Its Close also unregisters the context's
// callback. Use it as a pointer, because the client library compares connections with ==.
type contextConn struct {
	net.Conn
	stopAfterFunc func() bool
}

func (c *contextConn) Close() error {
	c.stopAfterFunc()
	return c.Conn.Close()
}

// maxPendingAcks limits the publishes that await their acknowledgement. A larger Append pauses
// until its first messages are acknowledged.
const maxPendingAcks = 8192

// openConnection connects to the server. The name is relayConnName or consumerConnName.
func (b *Broker) openConnection(name string) (*connection, error) {
	url := "nats://outlog.invalid" // dialEmbedded ignores the address.
	baseOptions := b.inProcessOptions
	dial := b.dial
	publishTimeout := b.opts.PublishTimeout
	pingInterval := 10 * time.Second
	reconnectWait := 100 * time.Millisecond // awaitReconnect cuts this wait short.
	if b.isExternal() {
		url = b.opts.NATS.URL
		baseOptions = b.externalOptions
		dial = b.sockets[name].track(dial)
		publishTimeout = 0 // See watchExchange.
		pingInterval = nats.DefaultPingInterval
		reconnectWait = b.opts.BackoffMax
	}

	denied, deny := context.WithCancelCause(context.Background())
	nc, err := nats.Connect(url, append(baseOptions(),
		nats.Name(name),
		nats.SetCustomDialer(dial),
		nats.MaxReconnects(-1),
		nats.PingInterval(pingInterval),
		// A publish must fail at once while the server is down. A buffered message could arrive
		// after its timeout, when the relay assumes that it was not stored.
		nats.ReconnectBufSize(-1),
		nats.ReconnectWait(reconnectWait),
		nats.ReconnectJitter(10*time.Millisecond, 0),
		nats.Timeout(b.opts.PublishTimeout),
		nats.FlusherTimeout(publishTimeout),
		nats.DisconnectErrHandler(func(*nats.Conn, error) {
			b.requestHealthCheck(checkRequest{reason: "a connection was lost"})
		}),
		nats.ErrorHandler(func(_ *nats.Conn, _ *nats.Subscription, err error) {
			b.log.Debug("connection", "name", name, "error", err)
			if errors.Is(err, nats.ErrPermissionViolation) && !b.isDeniedCleanup(err) {
				deny(fmt.Errorf("a permission is missing on the NATS server: %w", err))
			}
		}),
	)...)
	if err != nil {
		deny(err)
		return nil, withHint(err)
	}

	js, err := jetstream.New(nc,
		jetstream.WithPublishAsyncTimeout(publishTimeout),
		jetstream.WithPublishAsyncMaxPending(maxPendingAcks),
		jetstream.WithDefaultTimeout(b.opts.PublishTimeout))
	if err != nil {
		nc.Close()
		return nil, err
	}
	return &connection{nc: nc, js: js, socket: b.sockets[name], denied: denied}, nil
}

// The relay and the consumers each have a connection, because sharing one would lower throughput
// by a third. The server shows these names in its monitoring.
const (
	relayConnName    = "outlog relay"
	consumerConnName = "outlog consumers"
)

// connect opens both connections if necessary, and waits until the server responds on each.
func (b *Broker) connect(ctx context.Context) error {
	b.connMu.Lock()
	defer b.connMu.Unlock()
	if b.connections == nil {
		b.connections = map[string]*connection{}
	}

	for _, name := range []string{relayConnName, consumerConnName} {
		conn, err := b.ensureConnection(name)
		if err != nil {
			return err
		}

		requestCtx, done := b.withRequestTimeout(ctx, conn)
		err = conn.awaitReconnect(requestCtx)
		done()
		if err != nil {
			return err
		}
	}
	return nil
}

// withRequestTimeout returns a context that ends when the response to a small request is overdue.
func (b *Broker) withRequestTimeout(ctx context.Context, conn *connection) (_ context.Context, done func()) {
	if !b.isExternal() || !conn.nc.IsConnected() {
		return context.WithTimeout(ctx, b.opts.PublishTimeout)
	}

	ctx, markSent, done := b.watchExchange(ctx, conn)
	markSent()
	return ctx, done
}

// connection returns the connection with the given name, or ErrDown if the server is not up.
func (b *Broker) connection(name string) (*connection, error) {
	if _, err := b.upContext(); err != nil {
		return nil, err
	}

	b.connMu.Lock()
	defer b.connMu.Unlock()
	if b.connections == nil {
		return nil, ErrDown
	}
	return b.ensureConnection(name)
}

// ensureConnection returns the named connection, and opens it if it is missing or unusable. The
// caller holds b.connMu.
//
// A connection becomes unusable in two ways. The client library closes it permanently if the
// server rejects it twice. And the server drops a subscription that lacks a permission, and does
// not restore it when the permission is granted later.
func (b *Broker) ensureConnection(name string) (*connection, error) {
	old := b.connections[name]
	isUsable := old != nil && !old.nc.IsClosed() && old.denied.Err() == nil
	if isUsable {
		return old, nil
	}

	conn, err := b.openConnection(name)
	if err != nil {
		return nil, err
	}
	if old != nil {
		old.nc.Close()
	}
	b.connections[name] = conn
	return conn, nil
}

// awaitReconnect blocks until the server responds to a ping, or until ctx ends. The connection's
// status is not enough, because it may not have noticed a restart of the server yet. The client
// library requires ctx to have a deadline.
func (c *connection) awaitReconnect(ctx context.Context) error {
	status := c.nc.StatusChanged()
	defer c.nc.RemoveStatusListener(status)

	for {
		switch {
		case c.nc.IsClosed():
			return nats.ErrConnectionClosed
		case c.nc.IsReconnecting():
			if err := c.nc.ForceReconnect(); err != nil {
				return err
			}
		default:
			// Conn.FlushTimeout would use a global timer pool, which a testing/synctest bubble must
			// not share.
			if err := c.nc.FlushWithContext(ctx); err == nil {
				return nil
			}
		}

		select {
		case <-status:
		case <-ctx.Done():
			return nats.ErrTimeout
		}
	}
}

func (b *Broker) closeConnections() {
	b.connMu.Lock()
	defer b.connMu.Unlock()
	for _, conn := range b.connections {
		conn.nc.Close()
	}
	b.connections = nil
}

// beginRequest returns the named connection, and a context for requests on it. The context ends
// early if the server goes down or denies a permission, so that the request need not wait for its
// timeout. The caller must call done afterwards.
func (b *Broker) beginRequest(
	ctx context.Context, name string,
) (conn *connection, requestCtx context.Context, done func(), err error) {
	upCtx, err := b.upContext()
	if err != nil {
		return nil, nil, nil, err
	}
	if conn, err = b.connection(name); err != nil {
		return nil, nil, nil, err
	}

	requestCtx, cancel := b.withRequestTimeout(ctx, conn)
	stopWatchingServer := context.AfterFunc(upCtx, cancel)
	stopWatchingDenial := context.AfterFunc(conn.denied, cancel)
	done = func() {
		cancel()
		stopWatchingServer()
		stopWatchingDenial()
	}
	return conn, requestCtx, done, nil
}
