package broker

import (
	"fmt"
	"net"

	"outlog/internal/engine/natsconn"
)

// NATS configures how a Broker uses the network. Set NATS.URL to use an external server,
// or NATS.Listen to let clients connect to the embedded server, but not both. Logs and
// errors show no secrets: they contain only Listen, Subject, Name, Replicas and the hosts
// in URL.
type NATS struct {
	// URL is the address of an external server with JetStream, such as nats://host:4222,
	// tls://user:password@host:4222, or wss://host/path for WebSocket. Separate the
	// servers of a cluster with commas. If empty, the embedded server is used.
	URL string
	// Replicas is the number of servers in the external cluster that store the stream,
	// from 1 to 5. Defaults to 1, but an existing stream then keeps its replicas.
	Replicas int
	// Subject is the prefix of the stream's subjects. It has 1 to 64 characters: letters,
	// digits, '-' and '_', with dots between tokens. Logs that share a server need
	// different prefixes. Defaults to "outlog".
	Subject string
	// Name makes the NATS names predictable, so that readers can be configured and narrow
	// credentials issued in advance. The stream is named "OUTLOG_" + Name, and an external
	// server's responses go to "_INBOX_" + Name. Name has 1 to 64 letters, digits, '-' and
	// '_'. If empty, the stream is named after the log's id, and responses go to _INBOX.
	Name string
	// Creds is the path of a credentials file (JWT and seed) for the external server, if
	// it requires one.
	Creds string
	// Token is a secret of printable ASCII characters without spaces. If NATS.URL is set,
	// Token is optional and is sent to the external server. If NATS.Listen is set, Token
	// is required and has 16 to 72 characters. Clients then read the stream as the user
	// "outlog", with Token as the password.
	Token string
	// CA is the path of a PEM file with certificate authorities. If NATS.URL is set, they
	// verify the external server, instead of the system's authorities. If NATS.Listen is
	// set, every client must present a certificate signed by one of them. If CA is empty,
	// the system's authorities are used, and clients need no certificate.
	CA string
	// Cert and Key are the paths of a PEM certificate and its private key. If NATS.URL is
	// set, they are an optional client certificate. If NATS.Listen is set, they are the
	// embedded server's certificate, which is required unless the address is loopback.
	Cert, Key string
	// Listen is the host:port on which the embedded server accepts clients. Port 0 picks a
	// free port, which Broker.Listening returns. If empty, the server opens no port.
	Listen string
}

const (
	minTokenLength = 16 // A shorter token could be guessed.
	maxTokenLength = 72 // bcrypt hashes no more bytes than this.
)

// validateListener rejects a listener that would let unauthorized clients read the log.
func (n NATS) validateListener() error {
	if n.Listen == "" {
		return nil
	}

	host, _, err := net.SplitHostPort(n.Listen)
	switch {
	case err != nil:
		return fmt.Errorf("%w: NATS.Listen is %q, want host:port", ErrInvalidOption, n.Listen)
	case len(n.Token) < minTokenLength:
		return fmt.Errorf("%w: listening on %s needs a token of at least %d characters, "+
			"which clients give as the password of user %s", ErrInsecure, n.Listen, minTokenLength, clientUser)
	case len(n.Token) > maxTokenLength:
		return fmt.Errorf("%w: NATS.Token has %d characters, want at most %d to listen",
			ErrInvalidOption, len(n.Token), maxTokenLength)
	case n.Cert == "" && !natsconn.IsLoopback(host):
		return fmt.Errorf("%w: %s is not a loopback address, so it needs a certificate and its key; "+
			"without TLS, others on the network could read the token and the events", ErrInsecure, n.Listen)
	}
	return nil
}

func (n NATS) validate() error {
	if err := natsconn.Options(n).Validate(); err != nil {
		return err
	}
	return n.validateListener()
}
