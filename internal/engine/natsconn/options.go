// Package natsconn opens connections to NATS servers, for the broker and for a fleet's uplink.
package natsconn

import (
	"fmt"
	"net/netip"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"github.com/nats-io/nats.go"
)

// Options has the fields of broker.NATS, which explains them. The two types convert to each other.
type Options struct {
	URL       string
	Replicas  int
	Subject   string
	Name      string
	Creds     string
	Token     string
	CA        string
	Cert, Key string
	Listen    string
}

var (
	subjectPattern = regexp.MustCompile(`^[A-Za-z0-9_-]+(\.[A-Za-z0-9_-]+)*$`)

	// NamePattern matches a valid log id, NATS.Name or site name.
	NamePattern = regexp.MustCompile(`^[A-Za-z0-9_-]{1,64}$`)

	tokenPattern = regexp.MustCompile(`^[!-~]*$`)
)

// URLForms describes the valid URLs in a message.
const URLForms = "nats://host:port, tls://host:port or wss://host:port"

// InboxPrefix returns the prefix of the reply subjects for the client with this NATS.Name.
func InboxPrefix(name string) string { return "_INBOX_" + name }

// Validate returns ErrInvalidOption for a setting that is out of range, or contradicts another.
func (n Options) Validate() error {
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
	case n.Name != "" && !NamePattern.MatchString(n.Name):
		return invalidOption("Name", fmt.Sprintf("%q", n.Name), "1 to 64 letters, digits, '-' and '_'")
	case n.Creds != "" && n.URL == "":
		return invalidOption("Creds", "set", "it empty unless NATS.URL is set")
	}

	if n.URL != "" {
		if _, err := n.Hosts(); err != nil {
			return invalidOption("URL", "invalid", URLForms+", several separated by commas")
		}
	}
	return nil
}

// Hosts returns the host:port of each server in n.URL. The result is safe to show in messages.
func (n Options) Hosts() (hosts []string, err error) {
	for s := range strings.SplitSeq(n.URL, ",") {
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
func (n Options) exposesSecret() bool {
	for s := range strings.SplitSeq(n.URL, ",") {
		u, err := url.Parse(strings.TrimSpace(s))
		if err != nil {
			continue
		}

		usesTLS := u.Scheme == "tls" || u.Scheme == "wss"
		hasSecret := n.Token != "" || u.User != nil
		if hasSecret && !usesTLS && !IsLoopback(u.Hostname()) {
			return true
		}
	}
	return false
}

// IsLoopback reports whether host is "localhost" or a loopback address. It resolves no names. The
// empty host means every interface, and is not loopback.
func IsLoopback(host string) bool {
	ip, err := netip.ParseAddr(host)
	if err != nil {
		return strings.EqualFold(host, "localhost")
	}
	return ip.Unmap().IsLoopback()
}

// ConnectOptions returns the options of a connection to the server at URL.
func (n Options) ConnectOptions() (opts []nats.Option) {
	if n.Name != "" {
		opts = append(opts, nats.CustomInboxPrefix(InboxPrefix(n.Name)))
	}
	if n.Creds != "" {
		opts = append(opts, n.credentialsOption())
	}
	if n.Token != "" {
		opts = append(opts, nats.Token(n.Token))
	}
	if n.CA != "" || n.Cert != "" {
		opts = append(opts, n.tlsFilesOption())
	}

	// The addresses that a cluster announces would bypass a reverse proxy.
	if IsWebSocket(n.URL) {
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

// IsWebSocket reports whether a URL begins with ws:// or wss://.
func IsWebSocket(address string) bool {
	address = strings.ToLower(strings.TrimSpace(address))
	return strings.HasPrefix(address, "ws://") || strings.HasPrefix(address, "wss://")
}
