package natsconn

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/nats-io/nats.go"
)

// ConnectTimeout limits an attempt to connect to one server. With TLS and a login, a link with a
// round trip of 1.5 s needs 7 s.
const ConnectTimeout = 25 * time.Second

// MaxExchangeTime ends any exchange, because the client library requires a deadline.
const MaxExchangeTime = 3 * time.Hour

// Session is a connection to one server. Its owner replaces it after a disconnect, because the client
// library's own reconnects would bypass the backoff, and hide why the server rejects them.
type Session struct {
	URL    string
	Conn   *nats.Conn
	Socket *Socket

	// Ctx ends when the connection is lost, and its cause says why. Cancelling it closes the connection.
	Ctx    context.Context
	Cancel context.CancelCauseFunc
}

// Connector opens the sessions of the broker or of a fleet's uplink.
type Connector struct {
	Options Options
	HubUser string // empty unless the server is a hub
	Servers *ServerList
	Owner   SessionOwner

	// MaxSilence is how long a server may send nothing during the handshake.
	MaxSilence time.Duration
}

// SessionOwner has what differs between the sessions of the broker and of a fleet's uplink.
type SessionOwner interface {
	// Dial opens a connection that is closed when ctx ends.
	Dial(ctx context.Context, host string, webSocket bool) (net.Conn, error)
	ConnectOptions(*Session) []nats.Option
}

// RejectedError means that every server was reachable, and has rejected the client. Unlike an outage,
// that rarely ends soon, and each handshake costs some kilobytes.
type RejectedError struct{ Cause error }

func (e RejectedError) Error() string { return e.Cause.Error() }

func (e RejectedError) Unwrap() error { return e.Cause }

// IsRejected reports whether err is a RejectedError.
func IsRejected(err error) bool {
	_, ok := errors.AsType[RejectedError](err)
	return ok
}

// ConnectToAny tries each server once. If all fail, it prefers to report a rejection.
func (c *Connector) ConnectToAny(ctx context.Context) (*Session, error) {
	var rejectedErr, unreachableErr error
	urls := c.Servers.inOrder()
	for i, url := range urls {
		sess, rejected, err := c.openSession(ctx, url)
		switch {
		case err == nil:
			c.Servers.passOver(urls[:i])
			return sess, nil
		case ctx.Err() != nil:
			return nil, ctx.Err()
		case rejected:
			rejectedErr = err
		default:
			unreachableErr = err
		}
	}

	if unreachableErr == nil {
		return nil, RejectedError{rejectedErr}
	}
	return nil, cmp.Or(rejectedErr, unreachableErr)
}

// openSession connects to one server. If it fails, rejected is true if the server was reachable and
// refused the session.
func (c *Connector) openSession(ctx context.Context, address string) (_ *Session, rejected bool, err error) {
	// sess is not a named result, because "return nil" would clear it while callbacks still use it.
	sess := &Session{URL: address}
	sess.Ctx, sess.Cancel = context.WithCancelCause(context.Background())

	// The client library accepts no context, and has no timeout for the TLS handshake. So the
	// timeout cancels the session, which closes the socket.
	timeout := max(ConnectTimeout, c.MaxSilence)
	timeoutErr := fmt.Errorf("the server did not complete the connection within %v", timeout)
	ctx, cancel := context.WithTimeoutCause(ctx, timeout, timeoutErr)
	defer cancel()
	ctx, abort := context.WithCancelCause(ctx)
	defer abort(nil)
	stopTimeout := context.AfterFunc(ctx, func() { sess.Cancel(context.Cause(ctx)) })

	url, announcedHost := c.Servers.resolve(address)
	var dialErr error
	dial := func(_, host string) (conn net.Conn, _ error) {
		conn, dialErr = c.Owner.Dial(sess.Ctx, cmp.Or(announcedHost, host), IsWebSocket(url))
		if dialErr != nil {
			return nil, dialErr
		}

		opened := newSocket(conn)
		sess.Socket = opened
		go func() { abort(opened.AwaitSilence(ctx, c.MaxSilence)) }()
		return opened, nil
	}

	opts := append(c.Owner.ConnectOptions(sess),
		nats.SetCustomDialer(DialFunc(dial)),
		nats.NoReconnect(),
		nats.Timeout(timeout),
		nats.ClosedHandler(func(conn *nats.Conn) { sess.Cancel(cmp.Or(conn.LastError(), nats.ErrConnectionClosed)) }))
	if announcedHost != "" {
		opts = append(opts, nats.SkipHostLookup())
	}

	startedAt := time.Now()
	sess.Conn, err = nats.Connect(url, opts...)
	if errors.Is(err, nats.ErrNoServers) && dialErr != nil {
		err = fmt.Errorf("%w: %w", err, dialErr) // The client library hides "connection refused".
	}

	// A load balancer accepts a connection even if its server is down, but sends nothing.
	reachedServer := sess.Socket != nil && sess.Socket.ReceivedBytes.Load() > 0
	if timedOut := !stopTimeout(); timedOut {
		err = context.Cause(ctx)
		reachedServer = false
	}

	if sess.Conn != nil {
		context.AfterFunc(sess.Ctx, sess.Conn.Close)
	}
	if err != nil {
		sess.Cancel(err)
		// A failed WebSocket upgrade may come from a reverse proxy whose server is down.
		rejected = reachedServer && !isUpgradeFailure(err)
		return nil, rejected, c.explainConnectError(err, reachedServer, time.Since(startedAt))
	}
	return sess, false, nil
}

// Ping returns nil once all has arrived that the server has sent so far, however long that takes. It fails
// with ErrSilent if no byte arrives for maxSilence. A connection still looks open after the server has lost
// power, or after a mobile link has changed its address.
func (s *Session) Ping(ctx context.Context, maxSilence time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, MaxExchangeTime)
	defer cancel()

	// The ping needs a goroutine, because it ignores ctx while another write is blocked.
	result := make(chan error, 2)
	go func() { result <- s.Conn.FlushWithContext(ctx) }()
	go func() { result <- s.Socket.AwaitSilence(ctx, maxSilence) }()
	return <-result
}
