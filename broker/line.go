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
	login login    // It is zero unless the server is a Hub.
	hub   *Hub     // It is set if the server runs in this process.
	proxy *url.URL // If set, it overrides HTTPS_PROXY.

	twice atomic.Pointer[func(first, second []byte)]

	mu       sync.Mutex
	contact  *lineConn
	patience time.Duration // See adjustTimeout.

	// lastRejection is nil if no server has rejected the Line since the last response.
	refusal atomic.Pointer[refusal]
}

// hubLogin holds the credentials for a Hub. pin is the fingerprint of the hub's key. If it is
// empty, the hub's certificate is verified in the usual way.
type login struct{ user, secret, pin string }

// rejection records that a reachable server has rejected the Line, for example because a
// permission is missing. Ask then backs off, because each handshake costs some kilobytes.
type refusal struct {
	since time.Time // It is the time of the first rejection in a row.
	until time.Time
	err   error
}

const longestRefusal = 10 * time.Minute

// recordRejection makes Ask back off for a quarter of the time since the first rejection in a row,
// up to maxRejectionBackoff.
func (l *Line) refuse(err error) {
	now := time.Now()
	r := &refusal{since: now, err: err}
	if last := l.refusal.Load(); last != nil {
		r.since = last.since
	}

	r.until = now.Add(min(now.Sub(r.since)/4, longestRefusal))
	l.refusal.Store(r)
}

// session is a Line's connection to one server. The Line replaces it after a disconnect.
type lineConn struct {
	url  string
	conn *nats.Conn

	// ctx ends when the connection is lost or the server denies a permission, and its cause says
	// why. Cancelling it closes the connection.
	over context.Context
	end  context.CancelCauseFunc

	inbox inbox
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
	return &Line{nats: n, name: name, log: platform.LoggerOption(logger)}, nil
}

// LogIn sets the secret for logging in at a Hub. The user name is NATS.Name. Call LogIn
// before the Line is used.
//
// pin is an optional fingerprint of the hub's key; see Pin. If pin is set, the Line
// accepts only that key, and ignores the certificate's issuer, names and dates.
func (l *Line) LogIn(secret, pin string) {
	l.login = login{user: l.nats.Name, secret: secret, pin: pin}
}

// Close closes the connection. The Line reconnects if it is used again.
func (l *Line) Close() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.contact != nil {
		l.contact.end(nats.ErrConnectionClosed)
		l.contact = nil
	}
}

// describeServers returns the servers' addresses for error messages, without any credentials.
func (l *Line) where() string {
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
func (l *Line) connect(ctx context.Context) (*lineConn, error) {
	l.mu.Lock()
	defer l.mu.Unlock()

	if l.contact != nil && l.contact.over.Err() == nil {
		return l.contact, nil
	}

	urls := strings.Split(l.nats.URL, ",")
	rand.Shuffle(len(urls), func(i, j int) { urls[i], urls[j] = urls[j], urls[i] })
	if l.contact != nil {
		urls = slices.DeleteFunc(urls, func(u string) bool { return u == l.contact.url })
		urls = append(urls, l.contact.url)
	}

	var refused, failed error
	for _, u := range urls {
		c, reached, err := l.open(ctx, u)
		switch {
		case err == nil:
			l.contact = c
			return c, nil
		case ctx.Err() != nil:
			return nil, ctx.Err()
		case reached:
			refused = err
		default:
			failed = err
		}
	}

	// Back off only if all servers rejected the Line. An unreachable one may be back at any moment.
	if failed == nil {
		l.refuse(refused)
	}
	return nil, cmp.Or(refused, failed)
}

// openSession connects to one server. After a failure, rejected tells a server that turned the
// connection down from one that could not be reached.
func (l *Line) open(ctx context.Context, address string) (_ *lineConn, rejected bool, err error) {
	// This must not be the named result, because callbacks use it after a failure has returned nil.
	c := &lineConn{url: address}
	c.over, c.end = context.WithCancelCause(context.Background())

	// The client library accepts no context, and has no timeout for the TLS handshake. So the
	// timeout cancels the session, which closes the socket.
	timeoutErr := fmt.Errorf("the server did not complete the connection within %v", connectTimeout)
	limited, cancel := context.WithTimeoutCause(ctx, connectTimeout, timeoutErr)
	defer cancel()
	keep := context.AfterFunc(limited, func() { c.end(context.Cause(limited)) })

	var reached bool
	var dialErr error
	dial := func(_, host string) (net.Conn, error) {
		conn, err := l.dial(c.over, host, isWebSocket(address))
		dialErr = err
		if err == nil {
			reached = true
		}
		return conn, err
	}

	begun := time.Now()
	c.conn, err = nats.Connect(address, append(l.options(c), nats.SetCustomDialer(dialer(dial)))...)
	if errors.Is(err, nats.ErrNoServers) && dialErr != nil {
		err = fmt.Errorf("%w: %w", err, dialErr) // The client library hides "connection refused".
	}
	if timedOut := !keep(); timedOut {
		err = context.Cause(limited)
		reached = false
	}

	if c.conn != nil {
		context.AfterFunc(c.over, c.conn.Close)
	}
	if err != nil {
		c.end(err)
		// A failed WebSocket upgrade may come from a reverse proxy whose server is down.
		rejected = reached && !isNoWebSocket(err)
		return nil, rejected, l.explain(err, reached, time.Since(begun))
	}
	return c, false, nil
}

// connectOptions returns the client library's options for a new session.
func (l *Line) options(c *lineConn) []nats.Option {
	opts := append(l.nats.connectOptions(),
		nats.Name(l.name),
		nats.NoReconnect(),
		nats.Timeout(connectTimeout),
		// Ask and Answer detect a dead connection themselves. The library's pings and write
		// deadline would abort a slow upload, and pings cost traffic.
		nats.PingInterval(0),
		nats.FlusherTimeout(0),
		nats.ClosedHandler(func(conn *nats.Conn) {
			c.end(cmp.Or(conn.LastError(), nats.ErrConnectionClosed))
		}),
		nats.ErrorHandler(func(_ *nats.Conn, _ *nats.Subscription, err error) {
			l.log.Debug("connection", "name", l.name, "error", err)

			// Only a new connection can recover from a missing permission. The server has dropped
			// the denied subscription, and the client reads its credentials only when it connects.
			if errors.Is(err, nats.ErrPermissionViolation) {
				err = fmt.Errorf("a permission is missing: %w", err)
				l.refuse(err)
				c.end(err)
			}
		}))

	if isWebSocket(c.url) || l.hub != nil {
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
			if pinOf(state.PeerCertificates[0].RawSubjectPublicKeyInfo) != pin {
				return errOtherKey
			}
			return nil
		},
	}
}

// respondsToPing reports whether the server responds in time. A connection still looks open after
// the server has lost power, or after a mobile link has changed its address.
func (c *lineConn) alive(ctx context.Context, within time.Duration) bool {
	ctx, cancel := context.WithTimeout(ctx, within)
	defer cancel()

	// The ping needs a goroutine, because it ignores ctx while another write is blocked.
	done := make(chan error, 1)
	go func() { done <- c.conn.FlushWithContext(ctx) }()
	select {
	case err := <-done:
		return err == nil
	case <-ctx.Done():
		return false
	}
}
