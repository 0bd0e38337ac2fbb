// Package uplink connects a site with its headquarters by requests and responses, through any NATS server or
// through the built-in hub.
package uplink

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"outlog/broker"
	"outlog/internal/base/platform"
	"outlog/internal/engine/natsconn"
)

// Line is a NATS connection for requests and responses. It does not need JetStream. It
// connects on first use, and reconnects on the next use after a disconnect. It never
// retries in the background: the caller gets the error and decides when to try again.
type Line struct {
	connector natsconn.Connector
	login     hubLogin // zero unless the server is a Hub
	name      string
	log       *slog.Logger
	hub       *Hub     // set if the server runs in this process
	proxy     *url.URL // If set, it overrides HTTPS_PROXY.

	onSecondResponse atomic.Pointer[func(first, second []byte)]

	mu             sync.Mutex
	session        *lineSession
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

const (
	dialTimeout = 10 * time.Second

	// pongTimeout is how long a server may stay silent after a ping before it counts as gone.
	pongTimeout = 15 * time.Second
)

// NewLine returns a Line to the servers of n.URL. name is the connection's name on the
// server. NewLine does no I/O, and returns ErrInvalidOption if n is not valid.
func NewLine(settings broker.NATS, name string, logger *slog.Logger) (*Line, error) {
	n := natsconn.Options(settings)
	n.Replicas = cmp.Or(n.Replicas, 1)
	n.Subject = cmp.Or(n.Subject, "outlog")

	if n.URL == "" {
		return nil, fmt.Errorf("%w: NATS.URL is empty, want %s", broker.ErrInvalidOption, natsconn.URLForms)
	}
	if err := n.Validate(); err != nil {
		return nil, err
	}
	return newLine(n, name, platform.LoggerOrDefault(logger)), nil
}

func newLine(n natsconn.Options, name string, log *slog.Logger) *Line {
	l := &Line{name: name, log: log}
	l.connector = natsconn.Connector{Options: n, Servers: natsconn.NewServerList(n.URL), Owner: l, MaxSilence: natsconn.ConnectTimeout}
	return l
}

// LogIn sets the secret for logging in at a Hub. The user name is NATS.Name. Call LogIn
// before the Line is used.
//
// pin is an optional fingerprint of the hub's key; see Pin. If pin is set, the Line
// accepts only that key, and ignores the certificate's issuer, names and dates.
func (l *Line) LogIn(secret, pin string) {
	l.setLogin(hubLogin{user: l.connector.Options.Name, secret: secret, pin: pin})
}

func (l *Line) setLogin(login hubLogin) {
	l.login = login
	l.connector.HubUser = login.user
}

// Close closes the connection. The Line reconnects if it is used again.
func (l *Line) Close() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.session != nil {
		l.session.Cancel(nats.ErrConnectionClosed)
		l.session = nil
	}
}

// describeServers returns the servers' addresses for error messages, without any credentials.
func (l *Line) describeServers() string {
	hosts, _ := l.connector.Options.Hosts()
	switch {
	case l.hub != nil:
		return "hub " + l.hub.Address()
	case l.login.user != "":
		return "hub " + strings.Join(hosts, ", ")
	}
	return "NATS server " + strings.Join(hosts, ", ")
}

// connect returns the current session, or opens a new one if that has ended. It tries the server
// of the previous session first, unless the Line has left that server.
func (l *Line) connect(ctx context.Context) (*lineSession, error) {
	l.mu.Lock()
	defer l.mu.Unlock()

	if l.session != nil && l.session.Ctx.Err() == nil {
		return l.session, nil
	}

	if l.session == nil {
		l.connector.Servers = natsconn.NewServerList(l.connector.Options.URL) // Each first attempt has a new random order.
	} else if l.session.wasLeft() {
		l.connector.Servers.TryLast(l.session.URL)
	}

	sess, err := l.connector.ConnectToAny(ctx)
	if natsconn.IsRejected(err) {
		l.recordRejection(err)
	}
	if err != nil {
		return nil, err
	}
	l.session = &lineSession{Session: sess}
	return l.session, nil
}

// wasLeft reports whether a Line has ended the session on purpose, because its server was silent or
// has denied a permission.
func (s *lineSession) wasLeft() bool {
	cause := context.Cause(s.Ctx)
	return errors.Is(cause, natsconn.ErrSilent) || errors.Is(cause, ErrNoResponse) || errors.Is(cause, nats.ErrPermissionViolation)
}

// ConnectOptions returns the client library's options for a new session.
func (l *Line) ConnectOptions(sess *natsconn.Session) []nats.Option {
	opts := append(l.connector.Options.ConnectOptions(),
		nats.Name(l.name),
		// Ask and Answer detect a dead connection themselves. The library's pings and write
		// deadline would abort a slow upload, and pings cost traffic.
		nats.PingInterval(0),
		nats.FlusherTimeout(0),
		nats.ErrorHandler(func(_ *nats.Conn, _ *nats.Subscription, err error) {
			l.log.Debug("connection", "name", l.name, "error", err)

			// Only a new connection can recover from a missing permission. The server has dropped
			// the denied subscription, and the client reads its credentials only when it connects.
			if errors.Is(err, nats.ErrPermissionViolation) {
				err = fmt.Errorf("a permission is missing: %w", err)
				l.recordRejection(err)
				sess.Cancel(err)
			}
		}))

	if natsconn.IsWebSocket(sess.URL) || l.hub != nil {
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

var errPinMismatch = errors.New("the server's key is not the one in the token: " +
	"the token is from another headquarters, or this one has lost its database; " +
	"make a new token at headquarters; " +
	"if a proxy ends TLS in front of the hub, run `outlog sites add --no-pin` at headquarters")

// TokenRejected reports whether the latest login failed because the Hub refused the
// secret, or because the Hub's key did not match the pin. Unlike an outage, this usually
// needs an operator.
func (l *Line) TokenRejected() bool {
	r := l.lastRejection.Load()
	if r == nil || l.login.user == "" {
		return false
	}
	return errors.Is(r.err, nats.ErrAuthorization) || errors.Is(r.err, errPinMismatch)
}

// lineSession is a connection of a Line, with the inbox for its responses.
type lineSession struct {
	*natsconn.Session
	inbox replyInbox
}
