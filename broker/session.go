package broker

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/nats-io/nats.go"
)

// connectTimeout limits an attempt to connect to one server. With TLS and a login, a link with a
// round trip of 1.5 s needs 7 s.
const connectTimeout = 25 * time.Second

// session is a connection to one server. Its owner replaces it after a disconnect, because the client
// library's own reconnects would bypass the backoff, and hide why the server rejects them.
type session struct {
	url    string
	conn   *nats.Conn
	socket *socket

	// ctx ends when the connection is lost, and its cause says why. Cancelling it closes the connection.
	ctx    context.Context
	cancel context.CancelCauseFunc

	inbox replyInbox // only for Line.Ask
}

// connector opens the sessions of a Broker or a Line.
type connector struct {
	nats    NATS
	login   hubLogin // zero unless the server is a Hub
	servers *serverList
	owner   sessionOwner

	// maxSilence is how long a server may send nothing during the handshake.
	maxSilence time.Duration
}

// sessionOwner has what differs between the sessions of a Broker and of a Line.
type sessionOwner interface {
	// dial opens a connection that is closed when ctx ends.
	dial(ctx context.Context, host string, webSocket bool) (net.Conn, error)
	connectOptions(*session) []nats.Option
}

// rejectedError means that every server was reachable, and has rejected the client. Unlike an outage,
// that rarely ends soon, and each handshake costs some kilobytes.
type rejectedError struct{ error }

func (e rejectedError) Unwrap() error { return e.error }

func isRejected(err error) bool {
	_, ok := errors.AsType[rejectedError](err)
	return ok
}

// connectToAny tries each server once. If all fail, it prefers to report a rejection.
func (c *connector) connectToAny(ctx context.Context) (*session, error) {
	var rejectedErr, unreachableErr error
	urls := c.servers.inOrder()
	for i, url := range urls {
		sess, rejected, err := c.openSession(ctx, url)
		switch {
		case err == nil:
			c.servers.passOver(urls[:i])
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
		return nil, rejectedError{rejectedErr}
	}
	return nil, cmp.Or(rejectedErr, unreachableErr)
}

// openSession connects to one server. If it fails, rejected is true if the server was reachable and
// refused the session.
func (c *connector) openSession(ctx context.Context, address string) (_ *session, rejected bool, err error) {
	// sess is not a named result, because "return nil" would clear it while callbacks still use it.
	sess := &session{url: address}
	sess.ctx, sess.cancel = context.WithCancelCause(context.Background())

	// The client library accepts no context, and has no timeout for the TLS handshake. So the
	// timeout cancels the session, which closes the socket.
	timeout := max(connectTimeout, c.maxSilence)
	timeoutErr := fmt.Errorf("the server did not complete the connection within %v", timeout)
	ctx, cancel := context.WithTimeoutCause(ctx, timeout, timeoutErr)
	defer cancel()
	ctx, abort := context.WithCancelCause(ctx)
	defer abort(nil)
	stopTimeout := context.AfterFunc(ctx, func() { sess.cancel(context.Cause(ctx)) })

	url, announcedHost := c.servers.resolve(address)
	var dialErr error
	dial := func(_, host string) (conn net.Conn, _ error) {
		conn, dialErr = c.owner.dial(sess.ctx, cmp.Or(announcedHost, host), isWebSocket(url))
		if dialErr != nil {
			return nil, dialErr
		}

		opened := newSocket(conn)
		sess.socket = opened
		go func() { abort(opened.awaitSilence(ctx, c.maxSilence)) }()
		return opened, nil
	}

	opts := append(c.owner.connectOptions(sess),
		nats.SetCustomDialer(dialFunc(dial)),
		nats.NoReconnect(),
		nats.Timeout(timeout),
		nats.ClosedHandler(func(conn *nats.Conn) { sess.cancel(cmp.Or(conn.LastError(), nats.ErrConnectionClosed)) }))
	if announcedHost != "" {
		opts = append(opts, nats.SkipHostLookup())
	}

	startedAt := time.Now()
	sess.conn, err = nats.Connect(url, opts...)
	if errors.Is(err, nats.ErrNoServers) && dialErr != nil {
		err = fmt.Errorf("%w: %w", err, dialErr) // The client library hides "connection refused".
	}

	// A load balancer accepts a connection even if its server is down, but sends nothing.
	reachedServer := sess.socket != nil && sess.socket.receivedBytes.Load() > 0
	if timedOut := !stopTimeout(); timedOut {
		err = context.Cause(ctx)
		reachedServer = false
	}

	if sess.conn != nil {
		context.AfterFunc(sess.ctx, sess.conn.Close)
	}
	if err != nil {
		sess.cancel(err)
		// A failed WebSocket upgrade may come from a reverse proxy whose server is down.
		rejected = reachedServer && !isUpgradeFailure(err)
		return nil, rejected, c.explainConnectError(err, reachedServer, time.Since(startedAt))
	}
	return sess, false, nil
}

// ping returns nil once all has arrived that the server has sent so far, however long that takes. It fails
// with errSilent if no byte arrives for maxSilence. A connection still looks open after the server has lost
// power, or after a mobile link has changed its address.
func (s *session) ping(ctx context.Context, maxSilence time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, maxExchangeTime)
	defer cancel()

	// The ping needs a goroutine, because it ignores ctx while another write is blocked.
	result := make(chan error, 2)
	go func() { result <- s.conn.FlushWithContext(ctx) }()
	go func() { result <- s.socket.awaitSilence(ctx, maxSilence) }()
	return <-result
}
