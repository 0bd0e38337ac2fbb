package broker

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/url"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"outlog/internal/base/platform"
)

// Line is a NATS connection for requests and responses. It does not need JetStream. It
// connects on first use, and reconnects on the next use after a disconnect. It never
// retries in the background: the caller gets the error and decides when to try again.
//
// For packages internal/fleet, internal/fleet/headquarters, internal/service/run and node of this module.
type Line struct {
	nats  NATS
	name  string
	log   *slog.Logger
	login hubLogin // zero unless the server is a Hub
	hub   *Hub     // set if the server runs in this process
	proxy *url.URL // If set, it overrides HTTPS_PROXY.

	onSecondResponse atomic.Pointer[func(first, second []byte)]

	mu             sync.Mutex
	session        *session
	requestTimeout time.Duration // See adjustTimeout.

	// lastRejection is nil if no server has rejected the Line since the last response.
	lastRejection atomic.Pointer[rejection]
}

// hubLogin holds the credentials for a Hub. pin is the fingerprint of the hub's key. If it is
// empty, the hub's certificate is verified in the usual way.
type hubLogin struct{ user, secret, pin string }

// rejection records that a reachable server has rejected the Line, for example because a
// permission is missing. Ask then backs off, because each handshake costs some kilobytes.
type rejection struct {
	since   time.Time // the time of the first rejection in a row
	retryAt time.Time
	err     error
}

const maxRejectionBackoff = 10 * time.Minute

// recordRejection makes Ask back off for a quarter of the time since the first rejection in a row,
// up to maxRejectionBackoff.
func (l *Line) recordRejection(err error) {
	now := time.Now()
	r := &rejection{since: now, err: err}
	if last := l.lastRejection.Load(); last != nil {
		r.since = last.since
	}

	r.retryAt = now.Add(min(now.Sub(r.since)/4, maxRejectionBackoff))
	l.lastRejection.Store(r)
}

// session is a Line's connection to one server. The Line replaces it after a disconnect.
type session struct {
	url  string
	conn *nats.Conn

	// ctx ends when the connection is lost or the server denies a permission, and its cause says
	// why. Cancelling it closes the connection.
	ctx    context.Context
	cancel context.CancelCauseFunc

	inbox replyInbox
}

const (
	dialTimeout = 10 * time.Second

	// connectTimeout limits an attempt to connect to one server. With TLS and a login, a link
	// with a round trip of 1.5 s needs 7 s.
	connectTimeout = 25 * time.Second

	// pongTimeout is how long a server may take to respond to a ping before it counts as gone.
	pongTimeout = 15 * time.Second
)

// NewLine returns a Line to the servers of n.URL. name is the connection's name on the
// server. NewLine does no I/O, and returns ErrInvalidOption if n is not valid.
//
// For packages internal/service/run and node of this module.
func NewLine(n NATS, name string, logger *slog.Logger) (*Line, error) {
	n.Replicas = cmp.Or(n.Replicas, 1)
	n.Subject = cmp.Or(n.Subject, "outlog")

	if n.URL == "" {
		return nil, fmt.Errorf("%w: NATS.URL is empty, want %s", ErrInvalidOption, urlForms)
	}
	if err := n.validate(); err != nil {
		return nil, err
	}
	return &Line{nats: n, name: name, log: platform.LoggerOrDefault(logger)}, nil
}

// LogIn sets the secret for logging in at a Hub. The user name is NATS.Name. Call LogIn
// before the Line is used.
//
// pin is an optional fingerprint of the hub's key; see Pin. If pin is set, the Line
// accepts only that key, and ignores the certificate's issuer, names and dates.
func (l *Line) LogIn(secret, pin string) {
	l.login = hubLogin{user: l.nats.Name, secret: secret, pin: pin}
}

// Close closes the connection. The Line reconnects if it is used again.
func (l *Line) Close() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.session != nil {
		l.session.cancel(nats.ErrConnectionClosed)
		l.session = nil
	}
}

// describeServers returns the servers' addresses for error messages, without any credentials.
func (l *Line) describeServers() string {
	hosts, _ := l.nats.hosts()
	switch {
	case l.hub != nil:
		return "hub " + l.hub.Address()
	case l.login.user != "":
		return "hub " + strings.Join(hosts, ", ")
	}
	return "NATS server " + strings.Join(hosts, ", ")
}

// connect returns the current session, or opens a new one if that has ended. It tries the servers
// in random order, except that the server of the previous session comes last.
func (l *Line) connect(ctx context.Context) (*session, error) {
	l.mu.Lock()
	defer l.mu.Unlock()

	if l.session != nil && l.session.ctx.Err() == nil {
		return l.session, nil
	}

	urls := strings.Split(l.nats.URL, ",")
	rand.Shuffle(len(urls), func(i, j int) { urls[i], urls[j] = urls[j], urls[i] })
	if l.session != nil {
		urls = slices.DeleteFunc(urls, func(u string) bool { return u == l.session.url })
		urls = append(urls, l.session.url)
	}

	var rejectedErr, unreachableErr error
	for _, u := range urls {
		sess, rejected, err := l.openSession(ctx, u)
		switch {
		case err == nil:
			l.session = sess
			return sess, nil
		case ctx.Err() != nil:
			return nil, ctx.Err()
		case rejected:
			rejectedErr = err
		default:
			unreachableErr = err
		}
	}

	// Back off only if all servers rejected the Line. An unreachable one may be back at any moment.
	if unreachableErr == nil {
		l.recordRejection(rejectedErr)
	}
	return nil, cmp.Or(rejectedErr, unreachableErr)
}

// openSession connects to one server. If it fails, rejected is true if the server was reachable and
// refused the session.
func (l *Line) openSession(ctx context.Context, address string) (_ *session, rejected bool, err error) {
	// sess is not a named result, because "return nil" would clear it while callbacks still use it.
	sess := &session{url: address}
	sess.ctx, sess.cancel = context.WithCancelCause(context.Background())

	// The client library accepts no context, and has no timeout for the TLS handshake. So the
	// timeout cancels the session, which closes the socket.
	timeoutErr := fmt.Errorf("the server did not complete the connection within %v", connectTimeout)
	connectCtx, cancel := context.WithTimeoutCause(ctx, connectTimeout, timeoutErr)
	defer cancel()
	stopTimeout := context.AfterFunc(connectCtx, func() { sess.cancel(context.Cause(connectCtx)) })

	var reachedServer bool
	var dialErr error
	dial := func(_, host string) (net.Conn, error) {
		conn, err := l.dial(sess.ctx, host, isWebSocket(address))
		dialErr = err
		if err == nil {
			reachedServer = true
		}
		return conn, err
	}

	startedAt := time.Now()
	sess.conn, err = nats.Connect(address, append(l.connectOptions(sess), nats.SetCustomDialer(dialFunc(dial)))...)
	if errors.Is(err, nats.ErrNoServers) && dialErr != nil {
		err = fmt.Errorf("%w: %w", err, dialErr) // The client library hides "connection refused".
	}
	if timedOut := !stopTimeout(); timedOut {
		err = context.Cause(connectCtx)
		reachedServer = false
	}

	if sess.conn != nil {
		context.AfterFunc(sess.ctx, sess.conn.Close)
	}
	if err != nil {
		sess.cancel(err)
		// A failed WebSocket upgrade may come from a reverse proxy whose server is down.
		rejected = reachedServer && !isUpgradeFailure(err)
		return nil, rejected, l.explainConnectError(err, reachedServer, time.Since(startedAt))
	}
	return sess, false, nil
}

// connectOptions returns the client library's options for a new session.
func (l *Line) connectOptions(sess *session) []nats.Option {
	opts := append(l.nats.connectOptions(),
		nats.Name(l.name),
		nats.NoReconnect(),
		nats.Timeout(connectTimeout),
		// Ask and Answer detect a dead connection themselves. The library's pings and write
		// deadline would abort a slow upload, and pings cost traffic.
		nats.PingInterval(0),
		nats.FlusherTimeout(0),
		nats.ClosedHandler(func(conn *nats.Conn) {
			sess.cancel(cmp.Or(conn.LastError(), nats.ErrConnectionClosed))
		}),
		nats.ErrorHandler(func(_ *nats.Conn, _ *nats.Subscription, err error) {
			l.log.Debug("connection", "name", l.name, "error", err)

			// Only a new connection can recover from a missing permission. The server has dropped
			// the denied subscription, and the client reads its credentials only when it connects.
			if errors.Is(err, nats.ErrPermissionViolation) {
				err = fmt.Errorf("a permission is missing: %w", err)
				l.recordRejection(err)
				sess.cancel(err)
			}
		}))

	if isWebSocket(sess.url) || l.hub != nil {
		opts = append(opts, nats.SkipHostLookup()) // The dialer or a proxy resolves the name.
	}
	if l.login.user != "" {
		opts = append(opts, nats.UserInfo(l.login.user, l.login.secret), nats.IgnoreDiscoveredServers())
	}
	if pin := l.login.pin; pin != "" {
		opts = append(opts, nats.Secure(pinnedTLSConfig(pin)))
	}
	return opts
}

// pinnedTLSConfig returns a configuration that accepts only the server key with this fingerprint.
func pinnedTLSConfig(pin string) *tls.Config {
	return &tls.Config{
		MinVersion:         tls.VersionTLS12,
		InsecureSkipVerify: true, // VerifyConnection checks the key instead.
		VerifyConnection: func(state tls.ConnectionState) error {
			if keyFingerprint(state.PeerCertificates[0].RawSubjectPublicKeyInfo) != pin {
				return errPinMismatch
			}
			return nil
		},
	}
}

// respondsToPing reports whether the server responds in time. A connection still looks open after
// the server has lost power, or after a mobile link has changed its address.
func (s *session) respondsToPing(ctx context.Context, timeout time.Duration) bool {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	// The ping needs a goroutine, because it ignores ctx while another write is blocked.
	done := make(chan error, 1)
	go func() { done <- s.conn.FlushWithContext(ctx) }()
	select {
	case err := <-done:
		return err == nil
	case <-ctx.Done():
		return false
	}
}
