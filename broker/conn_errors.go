package broker

import (
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"outlog/internal/maintenance/health"
)

var errPinMismatch = errors.New("the server's key is not the one in the token: " +
	"the token is from another headquarters, or this one has lost its database; " +
	"make a new token at headquarters; " +
	"if a proxy ends TLS in front of the hub, run `outlog sites add --no-pin` at headquarters")

// serverHandshakeTimeout is a NATS server's default timeout for a TLS handshake, and for a login.
const serverHandshakeTimeout = 2 * time.Second

// isUpgradeFailure reports whether an HTTP server did not switch to WebSocket. It matches the
// text, because the client library has no sentinel for this error.
func isUpgradeFailure(err error) bool {
	return strings.Contains(err.Error(), "invalid websocket connection")
}

// explainConnectError adds the likely cause and its fix to the error of a connection attempt.
// reachedServer is true if the server has sent anything.
func (c *connector) explainConnectError(err error, reachedServer bool, elapsed time.Duration) error {
	certErr, isInvalidCert := errors.AsType[x509.CertificateInvalidError](err)
	isUnauthorized := errors.Is(err, nats.ErrAuthorization)
	usesHub := c.login.user != ""

	switch {
	case isUpgradeFailure(err):
		return fmt.Errorf("%w; the server behind the reverse proxy is down, the URL has the wrong path, "+
			"or the proxy does not pass on the headers Upgrade and Connection", err)
	case isInvalidCert && certErr.Reason == x509.Expired:
		return fmt.Errorf("%w; check this machine's clock, and the server's certificate", err)
	case isUnauthorized && usesHub:
		return fmt.Errorf("%w: headquarters has revoked or replaced this token, or does not know it; "+
			"get a new one with `outlog sites add %s --replace` at headquarters", err, c.login.user)
	case isUnauthorized && c.nats.Creds != "":
		return c.explainRejectedCredentials(err)
	case reachedServer && !usesHub && looksLikeHandshakeTimeout(err, elapsed):
		return fmt.Errorf("%w after %v; on a slow link, "+
			"raise `timeout` in the server's `tls` and `authorization` blocks from 2 to 20",
			err, elapsed.Round(100*time.Millisecond))
	}
	return withHint(err)
}

// explainRejectedCredentials adds to err whether the credentials file has expired.
func (c *connector) explainRejectedCredentials(err error) error {
	file, now := health.CredentialsValidity(c.nats.Creds), time.Now()
	if hasExpired := file.EndsWithin(0, now); hasExpired {
		return fmt.Errorf("%w: %s; replace the file", err, file.Describe(now))
	}
	return fmt.Errorf("%w: the credentials in %s have not expired, "+
		"so they were revoked or the server does not know their account", err, c.nats.Creds)
}

// looksLikeHandshakeTimeout reports whether the server probably closed the connection because the
// TLS handshake or the login took too long.
func looksLikeHandshakeTimeout(err error, elapsed time.Duration) bool {
	_, isUnknownAuthority := errors.AsType[x509.UnknownAuthorityError](err)
	if isUnknownAuthority || elapsed <= serverHandshakeTimeout {
		return false
	}

	return errors.Is(err, io.EOF) ||
		errors.Is(err, nats.ErrTLS) ||
		strings.Contains(strings.ToLower(err.Error()), "authentication timeout")
}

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

// Expires returns when the credentials of NATS.Creds expire. It returns the zero time if they never
// expire, or if the file cannot be read.
func (l *Line) Expires() time.Time { return health.CredentialsValidity(l.nats.Creds).ExpiresAt }
