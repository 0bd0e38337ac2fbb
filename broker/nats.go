package broker

import (
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"github.com/nats-io/nats.go"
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

var (
	subjectPattern = regexp.MustCompile(`^[A-Za-z0-9_-]+(\.[A-Za-z0-9_-]+)*$`)
	tokenPattern   = regexp.MustCompile(`^[!-~]*$`)
)

const urlForms = "nats://host:port, tls://host:port or wss://host:port"

// inboxPrefix returns the prefix of the reply subjects for the client with this NATS.Name.
func inboxPrefix(name string) string { return "_INBOX_" + name }

func (n NATS) validate() error {
	invalidOption := func(field, value, want string) error {
		return fmt.Errorf("%w: NATS.%s is %s, want %s", ErrInvalidOption, field, value, want)
	}

	switch {
	case n.URL != "" && n.Listen != "":
		return invalidOption("Listen", fmt.Sprintf("%q", n.Listen),
			"nothing, because with NATS.URL there is no embedded server")
	case n.Replicas < 1 || n.Replicas > 5:
		return invalidOption("Replicas", fmt.Sprint(n.Replicas), "1 to 5")
	case n.Replicas > 1 && n.URL == "":
		return invalidOption("Replicas", fmt.Sprint(n.Replicas), "1, because the embedded server is alone")
	case len(n.Subject) > 64 || !subjectPattern.MatchString(n.Subject):
		return invalidOption("Subject", fmt.Sprintf("%q", n.Subject),
			"1 to 64 letters, digits, '-' and '_', tokens separated by dots")
	case !tokenPattern.MatchString(n.Token):
		return invalidOption("Token", "invalid", "printable ASCII without spaces") // The value is a secret.
	case (n.Cert == "") != (n.Key == ""):
		return invalidOption("Cert", "incomplete", "both Cert and Key, or neither")
	case n.Name != "" && !namePattern.MatchString(n.Name):
		return invalidOption("Name", fmt.Sprintf("%q", n.Name), "1 to 64 letters, digits, '-' and '_'")
	case n.Creds != "" && n.URL == "":
		return invalidOption("Creds", "set", "it empty unless NATS.URL is set")
	}

	if n.URL != "" {
		if _, err := n.hosts(); err != nil {
			return invalidOption("URL", "invalid", urlForms+", several separated by commas")
		}
	}
	return n.validateListener()
}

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
	case n.Cert == "" && !isLoopback(host):
		return fmt.Errorf("%w: %s is not a loopback address, so it needs a certificate and its key; "+
			"without TLS, others on the network could read the token and the events", ErrInsecure, n.Listen)
	}
	return nil
}

// hosts returns the host:port of each server in n.URL. The result is safe to show in messages.
func (n NATS) hosts() (hosts []string, err error) {
	for _, s := range strings.Split(n.URL, ",") {
		u, err := url.Parse(strings.TrimSpace(s))
		if err != nil {
			return nil, ErrInvalidOption // The original error would reveal the password.
		}
		if u.Host == "" || !slices.Contains([]string{"nats", "tls", "ws", "wss"}, u.Scheme) {
			return nil, ErrInvalidOption
		}
		hosts = append(hosts, u.Host)
	}
	return hosts, nil
}

// exposesSecret reports whether n.URL would send a token or password to another machine without
// TLS.
func (n NATS) exposesSecret() bool {
	for _, s := range strings.Split(n.URL, ",") {
		u, err := url.Parse(strings.TrimSpace(s))
		if err != nil {
			continue
		}

		usesTLS := u.Scheme == "tls" || u.Scheme == "wss"
		hasSecret := n.Token != "" || u.User != nil
		if hasSecret && !usesTLS && !isLoopback(u.Hostname()) {
			return true
		}
	}
	return false
}

// isLoopback reports whether host is "localhost" or a loopback address. It resolves no names. The
// empty host means every interface, and is not loopback.
func isLoopback(host string) bool {
	ip, err := netip.ParseAddr(host)
	if err != nil {
		return strings.EqualFold(host, "localhost")
	}
	return ip.Unmap().IsLoopback()
}

// connectOptions returns the options of a connection to the server at URL.
func (n NATS) connectOptions() (opts []nats.Option) {
	if n.Name != "" {
		opts = append(opts, nats.CustomInboxPrefix(inboxPrefix(n.Name)))
	}
	if n.Creds != "" {
		opts = append(opts, nats.UserCredentials(n.Creds))
	}
	if n.Token != "" {
		opts = append(opts, nats.Token(n.Token))
	}
	if n.CA != "" || n.Cert != "" {
		opts = append(opts, n.tlsFilesOption())
	}

	// The addresses that a cluster announces would bypass a reverse proxy.
	if isWebSocket(n.URL) {
		opts = append(opts, nats.IgnoreDiscoveredServers())
	}

	hasSecret := n.Token != "" || strings.Contains(n.URL, "@")
	switch {
	case n.exposesSecret():
		// Require TLS, so that the client disconnects from a plain server before sending the
		// secret.
		opts = append(opts, nats.Secure())
	case hasSecret && !strings.Contains(n.URL, "tls://"):
		// The configured servers are on loopback. But their cluster may announce servers on other
		// machines, which would get the secret without TLS.
		opts = append(opts, nats.IgnoreDiscoveredServers())
	}
	return opts
}
