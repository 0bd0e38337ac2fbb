package natsconn

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"outlog/internal/base/expiry"
	"outlog/relay"
)

// ErrInvalidOption is broker.ErrInvalidOption.
var ErrInvalidOption = errors.New("invalid broker option")

// serverHandshakeTimeout is a NATS server's default timeout for a TLS handshake, and for a login.
const serverHandshakeTimeout = 2 * time.Second

// isUpgradeFailure reports whether an HTTP server did not switch to WebSocket. It matches the
// text, because the client library has no sentinel for this error.
func isUpgradeFailure(err error) bool {
	return strings.Contains(err.Error(), "invalid websocket connection")
}

// explainConnectError adds the likely cause and its fix to the error of a connection attempt.
// reachedServer is true if the server has sent anything.
func (c *Connector) explainConnectError(err error, reachedServer bool, elapsed time.Duration) error {
	certErr, isInvalidCert := errors.AsType[x509.CertificateInvalidError](err)
	isUnauthorized := errors.Is(err, nats.ErrAuthorization)
	usesHub := c.HubUser != ""

	switch {
	case isUpgradeFailure(err):
		return fmt.Errorf("%w; the server behind the reverse proxy is down, the URL has the wrong path, "+
			"or the proxy does not pass on the headers Upgrade and Connection", err)
	case isInvalidCert && certErr.Reason == x509.Expired:
		return fmt.Errorf("%w; check this machine's clock, and the server's certificate", err)
	case isUnauthorized && usesHub:
		return fmt.Errorf("%w: headquarters has revoked or replaced this token, or does not know it; "+
			"get a new one with `outlog sites add %s --replace` at headquarters", err, c.HubUser)
	case isUnauthorized && c.Options.Creds != "":
		return c.explainRejectedCredentials(err)
	case reachedServer && !usesHub && looksLikeHandshakeTimeout(err, elapsed):
		return fmt.Errorf("%w after %v; on a slow link, "+
			"raise `timeout` in the server's `tls` and `authorization` blocks from 2 to 20",
			err, elapsed.Round(100*time.Millisecond))
	}
	return WithHint(err)
}

// explainRejectedCredentials adds to err whether the credentials file has expired.
func (c *Connector) explainRejectedCredentials(err error) error {
	file, now := expiry.CredentialsValidity(c.Options.Creds), time.Now()
	if hasExpired := file.EndsWithin(0, now); hasExpired {
		return fmt.Errorf("%w: %s; replace the file", err, file.Describe(now))
	}
	return fmt.Errorf("%w: the credentials in %s have not expired, "+
		"so they were revoked or the server does not know their account", err, c.Options.Creds)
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

// WithHint adds advice to those errors of the client library that a wrong setting can cause.
func WithHint(err error) error {
	if _, ok := errors.AsType[x509.UnknownAuthorityError](err); ok {
		return fmt.Errorf("%w; set the CA certificate with --nats-ca, ca in outlog.yaml, or NATS.CA", err)
	}
	if errors.Is(err, context.Canceled) {
		return fmt.Errorf("no response from the server: %w", err)
	}
	if errors.Is(err, nats.ErrNoResponders) {
		return fmt.Errorf("%w; JetStream is starting, or is off for this server or account (nats-server -js); "+
			"a leaf node needs default_js_domain", err)
	}
	return err
}

// OutageError wraps the error of an operation in relay.ErrOutage.
func OutageError(operation string, err error) error {
	return fmt.Errorf("%s: %w: %w", operation, relay.ErrOutage, err)
}
