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

// link is one connection to the server. It ends with the embedded one, and comes
// back by itself to an external one.
type link struct {
	conn   *nats.Conn
	js     jetstream.JetStream
	socket *socket
	// refused ends when the server refuses something for lack of a permission; its
	// cause says what. The client library only waits for an answer then.
	refused context.Context
}

// explainError returns the permission that was missing, or else err with its remedy.
func (l *link) explainError(err error) error {
	return cmp.Or(context.Cause(l.refused), withRemedy(err))
}

// withRemedy adds what to do to errors of the client library that a wrong setting causes.
func withRemedy(err error) error {
	if _, ok := errors.AsType[x509.UnknownAuthorityError](err); ok {
		return fmt.Errorf("%w; name the authority's certificate with --nats-ca, ca in outlog.yaml, or NATS.CA", err)
	}
	if errors.Is(err, context.Canceled) {
		return fmt.Errorf("no response from the server: %w", err)
	}
	if errors.Is(err, nats.ErrNoResponders) {
		return fmt.Errorf("%w; JetStream is starting, or is off for this server or account (nats-server -js)", err)
	}
	return err
}

// dialer reaches the server for the client library.
type dialer func(network, address string) (net.Conn, error)

func (d dialer) Dial(network, address string) (net.Conn, error) { return d(network, address) }

// dialEmbedded connects to the embedded server that runs now. The client library's own
// in-process option pins one server for ever. It never waits: the client library
// holds its lock meanwhile.
func (b *Broker) dialEmbedded(string, string) (net.Conn, error) {
	b.mu.Lock()
	s := b.current
	b.mu.Unlock()
	if s == nil {
		return nil, ErrDown
	}
	return s.InProcessConn()
}

// externalDialer connects to an external server until ctx ends, and cuts the
// connection then: the client library would wait for one that accepts and says
// nothing.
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
	return &contextConn{conn, context.AfterFunc(ctx, func() { _ = conn.Close() })}
}

// contextConn forgets with Close that it was to be cut. It is used by its address, because
// the client library compares connections.
type contextConn struct {
	net.Conn
	forget func() bool
}

func (c *contextConn) Close() error {
	c.forget()
	return c.Conn.Close()
}

// inFlight is the most publishes that wait for their acknowledgement; an Append
// of more messages waits for the first ones.
const inFlight = 8192

func (b *Broker) newLink(name string) (*link, error) {
	url, opts := "nats://outlog.invalid", b.inProcessOptions
	// The broker wakes a connection as soon as the embedded server is back.
	ping, wait := 10*time.Second, 100*time.Millisecond
	dial, publishTimeout := b.dial, b.opts.PublishTimeout
	if b.external() {
		dial = b.sockets[name].track(dial)
		publishTimeout = 0 // See watchExchange.
		url, opts = b.opts.NATS.URL, b.opts.NATS.connectOptions
		ping, wait = nats.DefaultPingInterval, b.opts.BackoffMax
	}
	refused, refuse := context.WithCancelCause(context.Background())
	conn, err := nats.Connect(url, append(opts(),
		nats.Name(name),
		nats.SetCustomDialer(dial),
		nats.MaxReconnects(-1),
		nats.PingInterval(ping),
		// A publish while the server is down fails at once. Buffered, it would
		// arrive after its time-out, when the relay thinks otherwise.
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
	return &link{conn, js, b.sockets[name], refused}, nil
}

// Names of the two connections, which the server shows. With one for both the relay and
// the consumers, throughput would be a third lower.
const relayName, consumerName = "outlog relay", "outlog consumers"

// connect makes sure that both connections reach the server that runs now.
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

// link returns a connection, or ErrDown.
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

// relink returns a connection, a new one if there is none that can be used. The client
// library closes one for good if the server refuses it twice. One that lacked a permission
// is replaced because the server forgets a subscription that it refused, even if the
// permission is given later. The caller holds b.linking.
func (b *Broker) relink(name string) (*link, error) {
	old := b.links[name]
	if old != nil && !old.conn.IsClosed() && old.refused.Err() == nil {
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

// awaitReconnect returns when the connection reaches the server that runs now, or when ctx
// ends, which has a deadline. After a restart it may not have noticed yet that the
// old one is gone.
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
		// Conn.FlushTimeout takes its timer from a pool of the process, which a
		// testing/synctest bubble must not share.
		case l.conn.FlushWithContext(ctx) == nil:
			return nil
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

// request returns a connection, and a context for requests on it that ends with
// ctx, with the server, or with a missing permission: the client library would
// wait for its time-out. done releases the context.
func (b *Broker) request(ctx context.Context, name string) (l *link, req context.Context, done func(), err error) {
	life, err := b.up()
	if err != nil {
		return nil, nil, nil, err
	}
	if l, err = b.link(name); err != nil {
		return nil, nil, nil, err
	}
	req, cancel := b.limitRequest(ctx, l)
	down, refused := context.AfterFunc(life, cancel), context.AfterFunc(l.refused, cancel)
	return l, req, func() { cancel(); down(); refused() }, nil
}
