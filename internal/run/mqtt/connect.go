package mqtt

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"sync/atomic"
	"time"

	"github.com/coder/websocket"
	"github.com/eclipse/paho.golang/packets"
	"github.com/eclipse/paho.golang/paho"

	"outlog/internal/deliver/kind"
	"outlog/internal/deliver/network"
)

// connectRefusedError is a CONNACK with which the broker has refused a connection.
type connectRefusedError struct {
	code   byte
	reason string // The broker has written this text.

	lacksClientID bool
}

func (e connectRefusedError) Error() string {
	if e.code == unacceptableVersion {
		return "the broker refused the connection with 0x01 Unacceptable protocol version; " +
			"it speaks only MQTT 3, and outlog needs MQTT 5"
	}

	text := "the broker refused the connection with " + reasonText(e.code)
	mayBlameClientID := e.code == packets.ConnackUnspecifiedError || e.code == packets.ConnackInvalidClientID
	if e.lacksClientID && mayBlameClientID {
		text += "; if the broker does not assign client ids, set client_id"
	}
	return text
}

// unacceptableVersion is the code with which an MQTT 3 broker refuses an MQTT 5 client.
const unacceptableVersion = 1

// mqtt3VersionRefusal is the whole four-byte CONNACK with that code. The library cannot parse it.
const mqtt3VersionRefusal = 0x20_02_00_00 | unacceptableVersion

// minFailureCode is the lowest MQTT 5 reason code that means a failure.
const minFailureCode = 0x80

// sessionOptions has the properties of a connection that follow from the target's attempts.
type sessionOptions struct {
	timeout  time.Duration // 0 if attempts have no deadline
	mayReset bool          // see network.MayReset
}

// sessionOptionsFor returns the options for the attempt that ctx belongs to.
func sessionOptionsFor(ctx context.Context) sessionOptions {
	opts := sessionOptions{mayReset: network.MayReset(ctx)}
	if deadline, ok := ctx.Deadline(); ok {
		opts.timeout = time.Until(deadline)
	}
	return opts
}

// connect opens a connection to the broker, and performs the MQTT handshake.
func (p *publisher) connect(opts sessionOptions) (*session, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 2*network.ConnectTimeout)
	defer cancel()
	raw, err := p.dial(ctx)
	if err != nil {
		return nil, err
	}

	conn := &firstBytesConn{Conn: raw}
	settings := p.settings
	s := &session{conn: conn, serverDisconnect: make(chan *paho.Disconnect, 1)}
	s.client = paho.NewClient(paho.ClientConfig{
		Conn:               packets.NewThreadSafeConn(conn),
		PacketTimeout:      kind.MaxAttemptDuration,
		PingHandler:        &pinger{publishes: &s.inFlight},
		AuthHandler:        noAuth{},
		OnServerDisconnect: func(d *paho.Disconnect) { s.serverDisconnect <- d },
	})

	ack, err := s.client.Connect(ctx, &paho.Connect{
		ClientID:     settings.ClientID,
		CleanStart:   true,
		KeepAlive:    keepAliveSeconds(opts.timeout),
		Username:     settings.Username,
		UsernameFlag: settings.Username != "",
		Password:     []byte(settings.Password),
		PasswordFlag: settings.Password != "",
		Properties:   &paho.ConnectProperties{ReceiveMaximum: new(uint16(1)), RequestProblemInfo: true},
	})

	switch {
	case ack != nil && ack.ReasonCode >= minFailureCode:
		properties := cmp.Or(ack.Properties, &paho.ConnackProperties{})
		return nil, connectRefusedError{
			code:          ack.ReasonCode,
			reason:        properties.ReasonString,
			lacksClientID: settings.ClientID == "",
		}
	case conn.firstBytes.Load() == mqtt3VersionRefusal:
		s.drop()
		return nil, connectRefusedError{code: unacceptableVersion}
	case err != nil:
		return nil, fmt.Errorf("%w; %s", network.ExplainError(err), p.adviceAfterHangUp())
	}

	if ack.Properties != nil && ack.Properties.MaximumPacketSize != nil {
		s.maxPacketBytes = int64(*ack.Properties.MaximumPacketSize)
	}
	network.ResetOnClose(conn, opts.mayReset) // Only disconnect ends it cleanly.
	return s, nil
}

// dial reads the certificate files, and opens a connection. Its errors quote no URL.
func (p *publisher) dial(ctx context.Context) (conn net.Conn, err error) {
	config, err := p.settings.TLSConfig()
	if err != nil {
		return nil, network.ExplainError(err)
	}
	if p.usesWebSocket {
		return p.dialWebSocket(ctx, config)
	}

	host, port := p.url.Hostname(), p.url.Port()
	if p.plaintext {
		conn, err = p.route.Dialer.DialContext(ctx, "tcp", net.JoinHostPort(host, cmp.Or(port, "1883")))
	} else {
		dialer := &tls.Dialer{NetDialer: p.route.Dialer, Config: config}
		conn, err = dialer.DialContext(ctx, "tcp", net.JoinHostPort(host, cmp.Or(port, "8883")))
	}
	return conn, network.ExplainError(err)
}

func (p *publisher) dialWebSocket(ctx context.Context, config *tls.Config) (net.Conn, error) {
	transport := p.route.Transport(config, false)
	defer transport.CloseIdleConnections()
	client := &http.Client{
		Transport:     transport,
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}

	var raw net.Conn
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		GotConn: func(info httptrace.GotConnInfo) { raw = info.Conn },
	})
	socket, resp, err := websocket.Dial(ctx, p.url.String(), &websocket.DialOptions{
		HTTPClient:   client,
		Subprotocols: []string{"mqtt"},
		HTTPHeader:   http.Header{"User-Agent": {"outlog"}},
	})
	if err != nil {
		return nil, explainWebSocketError(err, resp)
	}

	conn := websocket.NetConn(context.Background(), socket, websocket.MessageBinary)
	return webSocketConn{Conn: conn, socket: socket, raw: raw}, nil
}

// explainWebSocketError rewrites an error of websocket.Dial for the operator. resp is the
// server's response, or nil.
func explainWebSocketError(err error, resp *http.Response) error {
	if urlErr, ok := errors.AsType[*url.Error](err); ok {
		return network.ExplainError(urlErr.Err) // Leave out the URL, which may be secret.
	}
	if resp == nil {
		return err
	}

	err = fmt.Errorf("the server answered %d %s instead of opening a WebSocket for MQTT",
		resp.StatusCode, http.StatusText(resp.StatusCode))
	mayBeWrongPath := resp.StatusCode < http.StatusBadRequest || resp.StatusCode == http.StatusNotFound
	if mayBeWrongPath {
		return fmt.Errorf("%w; check the URL's path, which is often /mqtt", err)
	}
	return err
}

// webSocketConn is a WebSocket whose Close skips the closing handshake, because the handshake
// would wait for a broker that may be gone.
type webSocketConn struct {
	net.Conn
	socket *websocket.Conn
	raw    net.Conn
}

// NetConn returns the connection below, for network.ResetOnClose.
func (w webSocketConn) NetConn() net.Conn { return w.raw }

func (w webSocketConn) Close() error {
	err := w.socket.CloseNow()
	_ = w.Conn.Close() // This stops the deadline timers.
	return err
}

// firstBytesConn is a connection that remembers the first four bytes that it has read, so that
// connect can recognize mqtt3VersionRefusal.
type firstBytesConn struct {
	net.Conn
	bytesRecorded int // Only the reading goroutine uses it.
	firstBytes    atomic.Uint32
}

// NetConn returns the connection below, for network.ResetOnClose.
func (c *firstBytesConn) NetConn() net.Conn { return c.Conn }

func (c *firstBytesConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	for i := 0; i < n && c.bytesRecorded < 4; i++ {
		c.bytesRecorded++
		c.firstBytes.Store(c.firstBytes.Load()<<8 | uint32(b[i]))
	}
	return n, err
}

// adviceAfterHangUp says what to check if the broker closes a connection without a reason code.
func (p *publisher) adviceAfterHangUp() string {
	if p.plaintext {
		return "check whether this port needs mqtts://, and that the broker supports MQTT 5"
	}
	return "check whether the broker needs a client certificate (cert and key), and that it supports MQTT 5"
}

// noAuth ignores enhanced authentication. Without a handler, the library panics if a broker
// names a method.
type noAuth struct{}

func (noAuth) Authenticate(*paho.Auth) *paho.Auth { return &paho.Auth{} }
func (noAuth) Authenticated()                     {}
