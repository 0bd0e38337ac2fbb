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
type link struct {
	conn   *nats.Conn
	js     jetstream.JetStream
	socket *socket

	// denied ends when the server reports a missing permission, which its cause names. The client
	// library does not fail the request in that case, and would wait until it times out.
	refused context.Context
}

// explainError replaces err with the missing permission, if the server has reported one.
// Otherwise it adds a hint to err.
func (l *link) explainError(err error) error {
	return cmp.Or(context.Cause(l.refused), withRemedy(err))
}

// withHint adds advice to those errors of the client library that a wrong setting can cause.
func withRemedy(err error) error {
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
type dialer func(network, address string) (net.Conn, error)

func (d dialer) Dial(network, address string) (net.Conn, error) { return d(network, address) }

// dialEmbedded connects to the current embedded server. The client library's own in-process
// option would keep using the old server after a restart.
//
// It does not wait for a server that is down, because the client library holds its lock while
// it dials.
func (b *Broker) dialEmbedded(string, string) (net.Conn, error) {
	b.mu.Lock()
	s := b.current
	b.mu.Unlock()

	if s == nil {
		return nil, ErrDown
	}
	return s.InProcessConn()
}

// externalDialer returns a dialer whose connections are closed when ctx ends. Otherwise a server
// that accepts a connection and then stays silent would delay the shutdown.
func externalDialer(ctx context.Context, limit time.Duration) dialer {
	return func(network, address string) (net.Conn, error) {
		conn, err := (&net.Dialer{Timeout: limit}).DialContext(ctx, network, address)
		if err != nil {
			return nil, err
		}
		return closeWithContext(ctx, conn), nil
	}
}

// closeWithContext returns a connection that is closed when ctx ends.
func closeWithContext(ctx context.Context, conn net.Conn) net.Conn {
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
	return &contextConn{Conn: conn, forget: stop}
}

// contextConn is the result of closeWithContext. Its Close also unregisters the context's
// callback. Use it as a pointer, because the client library compares connections with ==.
type contextConn struct {
	net.Conn
	forget func() bool
}

func (c *contextConn) Close() error {
	c.forget()
	return c.Conn.Close()
}

// maxPendingAcks limits the publishes that await their acknowledgement. A larger Append pauses
// until its first messages are acknowledged.
const inFlight = 8192

// openConnection connects to the server. The name is relayConnName or consumerConnName.
func (b *Broker) newLink(name string) (*link, error) {
	url := "nats://outlog.invalid" // dialEmbedded ignores the address.
	opts := b.inProcessOptions
	dial := b.dial
	publishTimeout := b.opts.PublishTimeout
	ping := 10 * time.Second
	wait := 100 * time.Millisecond // awaitReconnect cuts this wait short.
	if b.external() {
		url = b.opts.NATS.URL
		opts = b.opts.NATS.connectOptions
		dial = b.sockets[name].track(dial)
		publishTimeout = 0 // See watchExchange.
		ping = nats.DefaultPingInterval
		wait = b.opts.BackoffMax
	}

	refused, refuse := context.WithCancelCause(context.Background())
	conn, err := nats.Connect(url, append(opts(),
		nats.Name(name),
		nats.SetCustomDialer(dial),
		nats.MaxReconnects(-1),
		nats.PingInterval(ping),
		// A publish must fail at once while the server is down. A buffered message could arrive
		// after its timeout, when the relay assumes that it was not stored.
		nats.ReconnectBufSize(-1),
		nats.ReconnectWait(wait),
		nats.ReconnectJitter(10*time.Millisecond, 0),
		nats.Timeout(b.opts.PublishTimeout),
		nats.FlusherTimeout(publishTimeout),
		nats.DisconnectErrHandler(func(*nats.Conn, error) {
			b.suspect(suspicion{reason: "a connection was lost"})
		}),
		nats.ErrorHandler(func(_ *nats.Conn, _ *nats.Subscription, err error) {
			b.log.Debug("connection", "name", name, "error", err)
			if errors.Is(err, nats.ErrPermissionViolation) {
				refuse(fmt.Errorf("a permission is missing on the NATS server: %w", err))
			}
		}),
	)...)
	if err != nil {
		refuse(err)
		return nil, withRemedy(err)
	}

	js, err := jetstream.New(conn,
		jetstream.WithPublishAsyncTimeout(publishTimeout),
		jetstream.WithPublishAsyncMaxPending(inFlight),
		jetstream.WithDefaultTimeout(b.opts.PublishTimeout))
	if err != nil {
		conn.Close()
		return nil, err
	}
	return &link{conn: conn, js: js, socket: b.sockets[name], refused: refused}, nil
}

// The relay and the consumers each have a connection, because sharing one would lower throughput
// by a third. The server shows these names in its monitoring.
const (
	relayName    = "outlog relay"
	consumerName = "outlog consumers"
)

// connect opens both connections if necessary, and waits until the server responds on each.
func (b *Broker) connect(ctx context.Context) error {
	b.linking.Lock()
	defer b.linking.Unlock()
	if b.links == nil {
		b.links = map[string]*link{}
	}

	for _, name := range []string{relayName, consumerName} {
		l, err := b.relink(name)
		if err != nil {
			return err
		}

		limited, done := b.limitRequest(ctx, l)
		err = l.awaitReconnect(limited)
		done()
		if err != nil {
			return err
		}
	}
	return nil
}

// limitRequest returns a context that ends when the response to a small request is overdue.
func (b *Broker) limitRequest(ctx context.Context, l *link) (_ context.Context, done func()) {
	if !b.external() || !l.conn.IsConnected() {
		return context.WithTimeout(ctx, b.opts.PublishTimeout)
	}

	ctx, sent, done := b.watchExchange(ctx, l)
	sent()
	return ctx, done
}

// connection returns the connection with the given name, or ErrDown if the server is not up.
func (b *Broker) link(name string) (*link, error) {
	if _, err := b.up(); err != nil {
		return nil, err
	}

	b.linking.Lock()
	defer b.linking.Unlock()
	if b.links == nil {
		return nil, ErrDown
	}
	return b.relink(name)
}

// ensureConnection returns the named connection, and opens it if it is missing or unusable. The
// caller holds b.connMu.
//
// A connection becomes unusable in two ways. The client library closes it permanently if the
// server rejects it twice. And the server drops a subscription that lacks a permission, and does
// not restore it when the permission is granted later.
func (b *Broker) relink(name string) (*link, error) {
	old := b.links[name]
	isUsable := old != nil && !old.conn.IsClosed() && old.refused.Err() == nil
	if isUsable {
		return old, nil
	}

	l, err := b.newLink(name)
	if err != nil {
		return nil, err
	}
	if old != nil {
		old.conn.Close()
	}
	b.links[name] = l
	return l, nil
}

// awaitReconnect blocks until the server responds to a ping, or until ctx ends. The connection's
// status is not enough, because it may not have noticed a restart of the server yet. The client
// library requires ctx to have a deadline.
func (l *link) awaitReconnect(ctx context.Context) error {
	status := l.conn.StatusChanged()
	defer l.conn.RemoveStatusListener(status)

	for {
		switch {
		case l.conn.IsClosed():
			return nats.ErrConnectionClosed
		case l.conn.IsReconnecting():
			if err := l.conn.ForceReconnect(); err != nil {
				return err
			}
		default:
			// Conn.FlushTimeout would use a global timer pool, which a testing/synctest bubble must
			// not share.
			if err := l.conn.FlushWithContext(ctx); err == nil {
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

func (b *Broker) closeLinks() {
	b.linking.Lock()
	defer b.linking.Unlock()
	for _, l := range b.links {
		l.conn.Close()
	}
	b.links = nil
}

// beginRequest returns the named connection, and a context for requests on it. The context ends
// early if the server goes down or denies a permission, so that the request need not wait for its
// timeout. The caller must call done afterwards.
func (b *Broker) request(
	ctx context.Context, name string,
) (l *link, req context.Context, done func(), err error) {
	life, err := b.up()
	if err != nil {
		return nil, nil, nil, err
	}
	if l, err = b.link(name); err != nil {
		return nil, nil, nil, err
	}

	req, cancel := b.limitRequest(ctx, l)
	stopWatchingServer := context.AfterFunc(life, cancel)
	stopWatchingDenial := context.AfterFunc(l.refused, cancel)
	done = func() {
		cancel()
		stopWatchingServer()
		stopWatchingDenial()
	}
	return l, req, done, nil
}
