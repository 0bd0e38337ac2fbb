package uplink

import (
	"bytes"
	"cmp"
	"context"
	"crypto/ecdsa"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"regexp"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"outlog/internal/base/platform"
	"outlog/internal/engine/natsconn"
)

// HubOptions configures a Hub.
type HubOptions struct {
	// Host and Port are where the hub listens. An empty host is every interface, and port 0
	// picks a free port.
	Host string
	Port int
	// Key is the private key for TLS. If nil, the hub listens without TLS, for use behind
	// a proxy that terminates TLS.
	Key *ecdsa.PrivateKey
	// Subject is the prefix of the NATS subjects to which sites (remote nodes) publish. A
	// site may publish only to Subject + "." + the site's name.
	Subject string
	// Hash returns the SHA-256 of a site's secret, or nil if the site may not log in. The hub
	// calls it for each login and each request.
	Hash func(ctx context.Context, site string) ([]byte, error)
	// Login, if set, is notified of each login attempt, before Hash is called. name is
	// the unverified name that the client sent, and hash is the SHA-256 of the client's
	// secret. Both are empty if the client rejected the hub's TLS key.
	Login func(ctx context.Context, name string, hash []byte, from string)
	// Logger receives the server's messages. They are logged at debug level, because
	// unknown clients cause most of them.
	Logger *slog.Logger
}

// Hub is an embedded NATS server to which sites (remote nodes) connect over WebSocket. It
// is separate from a Broker's server, so the broker's limits and restarts do not affect
// the sites.
type Hub struct {
	opts    HubOptions
	log     *slog.Logger
	server  hubServer
	address string
	secret  string // the password of headquartersUser

	mu     sync.Mutex
	logins map[string]siteLogins // The key is the site's name.
}

// siteLogins lists a site's latest connections, oldest first. All of them logged in with the same
// secret, and some may be closed by now.
type siteLogins struct {
	secretHash    []byte
	connectionIDs []uint64
}

// headquartersUser is the user of the in-process connection. It is not a valid name for a site.
const headquartersUser = "$headquarters"

// Limits of a Hub.
const (
	maxHubConnections     = 20_000
	maxConnectionsPerSite = 8 // A further login closes the site's oldest connection.
	maxHubPayload         = 128 << 10

	// loginTimeout applies once to the TLS and HTTP handshakes, and again to the login.
	loginTimeout = 15 * time.Second

	// hubPingInterval is short enough for reverse proxies, which close idle connections after 60 s.
	hubPingInterval = 25 * time.Second

	// maxOutstandingPings allows for pongs that are queued behind a site's upload.
	maxOutstandingPings = 4
)

// StartHub starts a hub, which runs until Close.
func StartHub(opts HubOptions) (*Hub, error) {
	hub := &Hub{
		opts:   opts,
		log:    platform.LoggerOrDefault(opts.Logger),
		secret: rand.Text(),
		logins: map[string]siteLogins{},
	}
	serverOpts := &server.Options{
		ServerName:                 "hub",
		DontListen:                 true,
		NoSigs:                     true,
		NoSystemAccount:            true,
		CustomClientAuthentication: hubAuthenticator{hub},
		MaxConn:                    maxHubConnections,
		MaxSubs:                    4,
		MaxPayload:                 maxHubPayload,
		MaxControlLine:             1 << 10,
		PingInterval:               hubPingInterval,
		MaxPingsOut:                maxOutstandingPings,
		Websocket: server.WebsocketOpts{
			Host:  opts.Host,
			Port:  cmp.Or(opts.Port, server.RANDOM_PORT),
			NoTLS: opts.Key == nil,
			// Without this, the server would reveal this machine's addresses before the login.
			Advertise:        "hub:443",
			HandshakeTimeout: loginTimeout,
			AuthTimeout:      loginTimeout.Seconds(),
		},
	}

	var err error
	if opts.Key != nil {
		if serverOpts.Websocket.TLSConfig, err = hubTLSConfig(opts.Key); err != nil {
			return nil, fmt.Errorf("make the hub's certificate: %w", err)
		}
	}

	s, err := server.NewServer(serverOpts)
	if err != nil {
		return nil, fmt.Errorf("start the hub: %w", err)
	}

	log := &hubLogger{hub: hub}
	hub.server = s
	s.SetLoggerV2(log, false, false, false)

	s.Start() // It returns once the server listens or has failed.
	if fatal := log.firstFatal.Load(); fatal != nil {
		hub.Close()
		return nil, fmt.Errorf("start the hub: %s", *fatal)
	}
	if !s.ReadyForConnections(loginTimeout) {
		hub.Close()
		return nil, errors.New("start the hub: it accepts no connections")
	}

	hub.address = net.JoinHostPort(opts.Host, strconv.Itoa(serverOpts.Websocket.Port))
	return hub, nil
}

// hubTLSConfig returns a configuration with a self-signed certificate that never expires. That
// is enough because sites verify only the key; see Pin.
func hubTLSConfig(key *ecdsa.PrivateKey) (*tls.Config, error) {
	template := &x509.Certificate{
		NotAfter:  time.Date(9999, 12, 31, 23, 59, 59, 0, time.UTC),
		NotBefore: time.Unix(0, 0),
	}
	template.Subject.CommonName = "outlog hub"
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return nil, err
	}

	return &tls.Config{
		MinVersion:   tls.VersionTLS12,
		Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}},
	}, nil
}

// Pin returns the fingerprint of key. A site passes it to Line.LogIn to verify the hub.
func Pin(key *ecdsa.PrivateKey) (string, error) {
	info, err := x509.MarshalPKIXPublicKey(key.Public())
	return keyFingerprint(info), err
}

func keyFingerprint(publicKeyInfo []byte) string {
	sum := sha256.Sum256(publicKeyInfo)
	return base64.RawURLEncoding.EncodeToString(sum[:])
}

// Address returns the host and port on which the hub listens.
func (h *Hub) Address() string { return h.address }

// Line returns an in-process connection to the hub. Call Line.Answer on it to serve the
// sites' requests.
func (h *Hub) Line() *Line {
	l := newLine(natsconn.Options{URL: "nats://hub.invalid"}, "outlog headquarters", h.log)
	l.hub = h
	l.setLogin(hubLogin{user: headquartersUser, secret: h.secret})
	return l
}

// Close ends all connections and stops the hub.
func (h *Hub) Close() {
	h.server.Shutdown()
	h.server.WaitForShutdown()
}

// Expel checks a site's secret again, and disconnects the site if the secret is no longer
// valid. Call it after revoking a secret. Without Expel, the site stays connected until
// its next request.
func (h *Hub) Expel(ctx context.Context, site string) { h.revalidate(ctx, site) }

// revalidate reports whether the secret with which a site logged in is still valid. If it is not,
// revalidate closes the site's connections.
func (h *Hub) revalidate(ctx context.Context, site string) bool {
	h.mu.Lock()
	logins, isConnected := h.logins[site]
	h.mu.Unlock()
	if !isConnected {
		return false
	}

	validHash, err := h.opts.Hash(ctx, site)
	if err != nil {
		// The site did log in, so its request may pass. The response will report the failure.
		return true
	}
	if bytes.Equal(validHash, logins.secretHash) {
		return true
	}

	// The site may have logged in with its new secret meanwhile. That login has closed the old
	// connections, and the new one must stay open.
	h.mu.Lock()
	latestLogins := h.logins[site]
	isStale := bytes.Equal(latestLogins.secretHash, logins.secretHash)
	if isStale {
		delete(h.logins, site)
	}
	h.mu.Unlock()

	if isStale {
		h.disconnect(latestLogins.connectionIDs)
	}
	return false
}

func (h *Hub) disconnect(connections []uint64) {
	for _, id := range connections {
		_ = h.server.DisconnectClientByID(id) // The connection may be closed already.
	}
}

// hubAuthenticator implements server.Authentication for a Hub.
type hubAuthenticator struct{ *Hub }

// Check reports whether a client may log in, and sets its permissions. Headquarters may do
// anything. A site may only publish to its own subject, and subscribe to its own inbox.
func (h hubAuthenticator) Check(client server.ClientAuthentication) bool {
	user, secret := client.GetOpts().Username, client.GetOpts().Password
	if client.Kind() != server.CLIENT {
		return false
	}

	isHeadquarters := user == headquartersUser && subtle.ConstantTimeCompare([]byte(secret), []byte(h.secret)) == 1
	if isHeadquarters {
		client.RegisterUser(&server.User{Username: user})
		return true
	}

	ctx, cancel := context.WithTimeout(context.Background(), loginTimeout)
	defer cancel()
	clientHash := sha256.Sum256([]byte(secret))
	h.reportLogin(ctx, user, clientHash[:], fmt.Sprint(client.RemoteAddress()))

	// The name becomes part of the permissions, where a wildcard would match all sites.
	if !natsconn.NamePattern.MatchString(user) {
		return false
	}

	validHash, err := h.opts.Hash(ctx, user)
	if err != nil {
		h.logRejectedLogin(client, err)
		return false
	}
	if subtle.ConstantTimeCompare(validHash, clientHash[:]) != 1 {
		h.logRejectedLogin(client, nil)
		return false
	}

	client.RegisterUser(&server.User{Username: user, Permissions: &server.Permissions{
		Publish:   &server.SubjectPermission{Allow: []string{h.opts.Subject + "." + user}},
		Subscribe: &server.SubjectPermission{Allow: []string{natsconn.InboxPrefix(user) + ".>"}},
	}})
	obsoleteIDs := h.recordLogin(user, validHash, client.GetID())
	h.disconnect(obsoleteIDs)
	return true
}

func (h hubAuthenticator) logRejectedLogin(client server.ClientAuthentication, err error) {
	h.log.Debug("a login at the hub was rejected",
		"site", client.GetOpts().Username, "from", client.RemoteAddress(), "error", err)
}

func (h *Hub) reportLogin(ctx context.Context, name string, hash []byte, address string) {
	if h.opts.Login != nil {
		host, _, _ := net.SplitHostPort(address)
		h.opts.Login(ctx, name, hash, host)
	}
}

// recordLogin records a site's new connection, and returns the connections to close. Those are
// all the others if the secret has changed, or the oldest if the site has too many.
func (h *Hub) recordLogin(site string, hash []byte, id uint64) (toClose []uint64) {
	h.mu.Lock()
	defer h.mu.Unlock()

	toKeep := h.logins[site].connectionIDs
	switch {
	case !bytes.Equal(h.logins[site].secretHash, hash):
		toClose, toKeep = toKeep, nil
	case slices.Contains(toKeep, id): // The client has repeated its login.
		return nil
	case len(toKeep) == maxConnectionsPerSite:
		toClose, toKeep = toKeep[:1], toKeep[1:]
	}

	h.logins[site] = siteLogins{secretHash: hash, connectionIDs: append(slices.Clone(toKeep), id)}
	return toClose
}

// hubLogger logs the server's messages at debug level, and keeps the first fatal one.
type hubLogger struct {
	hub        *Hub
	firstFatal atomic.Pointer[string]
}

// rejectedKeyPattern matches the server's log line for a site whose token pins a different key.
// Such a site never gets as far as the login, so this line is the only way to notice it.
var rejectedKeyPattern = regexp.MustCompile(
	`^websocket: *TLS handshake error from (\S+): remote error: tls: bad certificate`)

func (l *hubLogger) Noticef(format string, v ...any) { l.hub.log.Debug(fmt.Sprintf(format, v...)) }
func (l *hubLogger) Debugf(string, ...any)           {}
func (l *hubLogger) Tracef(string, ...any)           {}
func (l *hubLogger) Warnf(format string, v ...any)   { l.Noticef(format, v...) }

func (l *hubLogger) Errorf(format string, v ...any) {
	if m := rejectedKeyPattern.FindStringSubmatch(fmt.Sprintf(format, v...)); m != nil {
		l.hub.reportLogin(context.Background(), "", nil, m[1])
	}
	l.Noticef(format, v...)
}

func (l *hubLogger) Fatalf(format string, v ...any) {
	l.firstFatal.CompareAndSwap(nil, new(fmt.Sprintf(format, v...)))
}

// hubServer is the part of *server.Server that Hub uses. A field of the server's own type would make every importer
// compile the server's generic code again.
type hubServer interface {
	InProcessConn() (net.Conn, error)
	DisconnectClientByID(id uint64) error
	Shutdown()
	WaitForShutdown()
}
