// Package mqtt is the kind of target that publishes events to an MQTT broker.
package mqtt

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
	"unicode"

	"github.com/eclipse/paho.golang/packets"
	"github.com/eclipse/paho.golang/paho"
	"golang.org/x/sync/singleflight"

	"outlog/internal/deliver/kind"
	"outlog/internal/deliver/network"
	"outlog/internal/engine/dispatch"
)

// MQTT publishes each event to a broker, with MQTT 5 and QoS 1. Earlier versions are not
// supported, because their brokers acknowledge even a message that they deny.
type MQTT struct {
	URL string // mqtt or mqtts
	// Topic may contain the placeholders of topicFields.
	Topic              string
	Username, Password string
	// ClientID is empty if the broker is to assign one.
	ClientID string
	network.Network
}

// topicFields maps each placeholder of a topic to its value for an event.
var topicFields = map[string]func(kind.Event) string{
	"{type}":           func(e kind.Event) string { return e.Type },
	"{aggregate_type}": func(e kind.Event) string { return e.AggregateType },
	"{aggregate_id}":   func(e kind.Event) string { return e.AggregateID },
	"{event_id}":       func(e kind.Event) string { return e.ID },
}

var placeholder = regexp.MustCompile(`\{[^{}]*\}`)

// maxMQTTText limits the topic and the credentials. The protocol allows 65,535 bytes, and the
// escaped fields of an event must fit too.
const maxMQTTText = 16 << 10

// Describe implements kind.Target.
func (m *MQTT) Describe(string) kind.Description {
	d := kind.Description{Kind: "mqtt", Text: "MQTT broker"}
	if u, err := url.Parse(m.URL); err == nil {
		d.Host, d.Text = u.Host, "MQTT broker at "+u.Scheme+"://"+u.Host
	}
	return d
}

// Check implements kind.Target.
func (m *MQTT) Check() error {
	_, errURL := m.parse()
	errs := []error{errURL, m.Network.Check(), checkTopic(m.Topic)}
	for _, field := range [][2]string{{"topic", m.Topic}, {"username", m.Username}, {"password", m.Password}, {"client_id", m.ClientID}} {
		if len(field[1]) > maxMQTTText {
			errs = append(errs, kind.Wrong(field[0], "longer than 16 KiB"))
		}
	}
	return errors.Join(errs...)
}

// Open implements kind.Target.
func (m *MQTT) Open(kind.Env) (kind.Sender, error) {
	p, err := m.parse()
	if err != nil {
		return nil, err
	}
	return p, nil
}

// parse checks the URL, and returns a publisher for it.
func (m *MQTT) parse() (*publisher, error) {
	u, err := url.Parse(m.URL)
	switch {
	case err != nil || u.Scheme != "mqtt" && u.Scheme != "mqtts" || u.Hostname() == "" || !network.HasValidPort(u):
		return nil, kind.Wrong("mqtt", "not an MQTT URL; write it like mqtts://broker.example, or mqtt://localhost:1883 without TLS")
	case u.User != nil:
		return nil, kind.Wrong("mqtt", "remove the credentials from the URL; use username and password")
	case strings.Trim(u.Path, "/") != "" || u.RawQuery != "":
		return nil, kind.Wrong("mqtt", "remove the path from the URL; use topic")
	}
	plain, port := u.Scheme == "mqtt", "8883"
	g := m.Guard(u.Hostname(), plain)
	if g.Precheck() != nil {
		return nil, kind.Wrong("mqtt", "plain mqtt is allowed only to this machine and private networks; use mqtts, or, if the name belongs to a private network, list that network in allow")
	}
	if plain {
		port, err = "1883", m.WithoutTLS()
	}
	return &publisher{settings: m, host: u.Hostname(), port: cmp.Or(u.Port(), port), plain: plain, dialer: g.Dialer()}, err
}

func checkTopic(topic string) error {
	for _, name := range placeholder.FindAllString(topic, -1) {
		if topicFields[name] == nil {
			return kind.Wrong("topic", "unknown placeholder %s; valid ones are {type}, {aggregate_type}, {aggregate_id} and {event_id}", name)
		}
	}
	fixed := placeholder.ReplaceAllString(topic, "x")
	if fixed == "" || strings.ContainsFunc(fixed, func(r rune) bool { return !unicode.IsGraphic(r) || strings.ContainsRune("+#{}", r) }) {
		return kind.Wrong("topic", "not a topic to publish to; write it like shop/{aggregate_type}/{type}, without + or #")
	}
	return nil
}

// topicFor fills in the placeholders. It percent-encodes the characters with which a field
// could add a level or a wildcard, select a system topic, or make the broker disconnect.
func topicFor(template string, e kind.Event) string {
	return placeholder.ReplaceAllStringFunc(template, func(name string) string {
		var level strings.Builder
		for _, r := range topicFields[name](e) {
			if unicode.IsGraphic(r) && !strings.ContainsRune("/+#$%", r) {
				level.WriteRune(r)
				continue
			}
			for _, b := range []byte(string(r)) {
				fmt.Fprintf(&level, "%%%02X", b)
			}
		}
		return level.String()
	})
}

// publisher is the sender of an MQTT target. It keeps no session at the broker: outlog's log is
// the store, and an unacknowledged event is published again on the next connection.
type publisher struct {
	settings   *MQTT
	host, port string
	plain      bool
	dialer     *net.Dialer
	connecting singleflight.Group

	mu      sync.Mutex
	current *session // nil before the first connection
	closed  bool
}

// session is one connection to the broker.
type session struct {
	client    *paho.Client
	conn      net.Conn
	maxPacket int64 // 0 if the broker names no limit
	dropped   atomic.Bool
	goodbye   chan *paho.Disconnect // capacity 1
}

// drop closes the connection, which ends all publishes that wait on it.
func (s *session) drop() {
	s.dropped.Store(true)
	_ = s.conn.Close() // it may be closed already
}

// Secrets implements kind.Confidential.
func (p *publisher) Secrets() []string { return []string{p.settings.Password} }

// Send implements kind.Sender.
func (p *publisher) Send(ctx context.Context, e kind.Event) dispatch.Result {
	s, failure := p.session(ctx)
	if s == nil {
		return failure
	}
	message := &paho.Publish{QoS: 1, Topic: topicFor(p.settings.Topic, e), Payload: e.Body,
		Properties: &paho.PublishProperties{ContentType: e.ContentType(), User: paho.UserProperties{{Key: "event_id", Value: e.ID}}}}
	const overhead = 32 // of a packet's fixed header, lengths and ids
	if size := int64(len(e.Body) + len(message.Topic) + len(e.ContentType()) + len(e.ID) + overhead); s.maxPacket > 0 && size > s.maxPacket {
		return dispatch.Result{Code: packets.DisconnectPacketTooLarge, Status: fmt.Sprintf("the message is larger than the broker's limit of %d bytes", s.maxPacket)}
	}
	if len(message.Topic) > 1<<16-1 {
		return dispatch.Result{Verdict: dispatch.Invalid, Status: "the topic is longer than 65,535 bytes"}
	}
	defer context.AfterFunc(ctx, s.drop)() // a connection that times out is replaced
	ack, err := s.client.Publish(ctx, message)
	switch {
	case ack != nil:
		return judgeAck(ack)
	case ctx.Err() != nil:
		s.drop()
		return dispatch.Result{Status: fmt.Sprint("no acknowledgement: ", context.Cause(ctx))}
	case errors.Is(err, paho.ErrInvalidArguments):
		return dispatch.Result{Verdict: dispatch.Outage, Status: "the broker does not support QoS 1"}
	}
	s.drop()
	return s.lost()
}

// judgeAck converts the broker's acknowledgement to a result.
func judgeAck(ack *paho.PublishResponse) dispatch.Result {
	r := dispatch.Result{Code: int(ack.ReasonCode), Status: "answered " + reasonText(ack.ReasonCode), Unauthorized: ack.ReasonCode == packets.PubackNotAuthorized}
	if ack.Properties != nil {
		r.Answer = ack.Properties.ReasonString
	}
	switch {
	case ack.ReasonCode < 0x80:
		r.Verdict = dispatch.Delivered
	case ack.ReasonCode == packets.PubackQuotaExceeded:
		r.Verdict, r.After = dispatch.Throttled, kind.MinRetryAfter
	}
	return r
}

// lost returns the result of a publish whose connection has ended. Any of the messages in
// flight may be the cause, so the dispatcher sends each again alone.
func (s *session) lost() dispatch.Result {
	select {
	case d := <-s.goodbye:
		s.goodbye <- d // for the other publishes
		r := dispatch.Result{Verdict: dispatch.Outage, Shared: true, Code: int(d.ReasonCode), Status: "the broker disconnected with " + reasonText(d.ReasonCode)}
		if slices.Contains([]byte{0x81, 0x82, 0x87, 0x90, 0x95, 0x99}, d.ReasonCode) {
			r.Verdict = dispatch.Failed
		} else if d.ReasonCode == packets.DisconnectQuotaExceeded || d.ReasonCode == packets.DisconnectMessageRateTooHigh {
			r.Verdict, r.Shared, r.After = dispatch.Throttled, false, kind.MinRetryAfter
		} else if d.ReasonCode == packets.DisconnectServerShuttingDown || d.ReasonCode == packets.DisconnectSessionTakenOver {
			r.Shared = false // no message has caused it
		}
		return r
	case <-time.After(100 * time.Millisecond): // the library reports the reason after it has ended the publishes
		return dispatch.Result{Verdict: dispatch.Outage, Shared: true, Status: "no connection: the connection to the broker was lost"}
	}
}

var reasonNames = map[byte]string{0x00: "Success", 0x10: "No matching subscribers", 0x80: "Unspecified error", 0x81: "Malformed packet", 0x82: "Protocol error",
	0x83: "Implementation specific error", 0x84: "Unsupported protocol version", 0x85: "Client identifier not valid", 0x86: "Bad user name or password",
	0x87: "Not authorized", 0x88: "Server unavailable", 0x89: "Server busy", 0x8A: "Banned", 0x8B: "Server shutting down", 0x8E: "Session taken over",
	0x90: "Topic name invalid", 0x95: "Packet too large", 0x97: "Quota exceeded", 0x99: "Payload format invalid"}

func reasonText(code byte) string {
	return strings.TrimSpace(fmt.Sprintf("0x%02X %s", code, reasonNames[code]))
}

// session returns an open connection, or else why there is none. Concurrent callers share one
// attempt to connect.
func (p *publisher) session(ctx context.Context) (*session, dispatch.Result) {
	connected := p.connecting.DoChan("", func() (any, error) {
		p.mu.Lock()
		s := p.current
		p.mu.Unlock()
		if s != nil && !s.dropped.Load() && !kind.IsClosed(s.client.Done()) {
			return s, nil
		}
		s, err := p.connect()
		if err != nil {
			return nil, err
		}
		p.mu.Lock()
		defer p.mu.Unlock()
		if p.current = s; p.closed {
			s.drop()
		}
		return s, nil
	})
	var err error
	select {
	case r := <-connected:
		if err = r.Err; err == nil {
			return r.Val.(*session), dispatch.Result{}
		}
	case <-ctx.Done():
		err = context.Cause(ctx)
	}
	if code, ok := errors.AsType[connectRefusal](err); ok {
		return nil, dispatch.Result{Verdict: dispatch.Outage, Code: int(code), Status: code.Error(), Unauthorized: code == packets.ConnackBadUsernameOrPassword || code == packets.ConnackNotAuthorized}
	}
	return nil, dispatch.Result{Verdict: dispatch.Outage, Status: "no connection: " + network.PlainError(err).Error()}
}

// connectRefusal is the reason code with which the broker refused a connection.
type connectRefusal byte

func (c connectRefusal) Error() string {
	return "the broker refused the connection with " + reasonText(byte(c))
}

func (p *publisher) connect() (*session, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 2*network.ConnectTimeout)
	defer cancel()
	dial := p.dialer.DialContext
	if !p.plain {
		config, err := p.settings.TLSConfig()
		if err != nil {
			return nil, err
		}
		dial = (&tls.Dialer{NetDialer: p.dialer, Config: config}).DialContext
	}
	conn, err := dial(ctx, "tcp", net.JoinHostPort(p.host, p.port))
	if err != nil {
		return nil, err
	}
	m, s := p.settings, &session{conn: conn, goodbye: make(chan *paho.Disconnect, 1)}
	s.client = paho.NewClient(paho.ClientConfig{Conn: packets.NewThreadSafeConn(conn), PacketTimeout: kind.LongestAttempt, AuthHandler: noAuth{},
		OnServerDisconnect: func(d *paho.Disconnect) { s.goodbye <- d }})
	ack, err := s.client.Connect(ctx, &paho.Connect{ClientID: m.ClientID, CleanStart: true, KeepAlive: 30,
		Username: m.Username, UsernameFlag: m.Username != "", Password: []byte(m.Password), PasswordFlag: m.Password != "",
		Properties: &paho.ConnectProperties{ReceiveMaximum: new(uint16(1)), RequestProblemInfo: true}})
	switch {
	case ack != nil && ack.ReasonCode >= 0x80:
		return nil, connectRefusal(ack.ReasonCode)
	case err != nil:
		return nil, fmt.Errorf("%w; %s", network.PlainError(err), p.adviceAfterHangUp())
	case ack.Properties != nil && ack.Properties.MaximumPacketSize != nil:
		s.maxPacket = int64(*ack.Properties.MaximumPacketSize)
	}
	return s, nil
}

// adviceAfterHangUp lists the reasons for which a broker closes a connection without a reason code.
func (p *publisher) adviceAfterHangUp() string {
	if p.plain {
		return "check whether this port needs mqtts://, and that the broker supports MQTT 5"
	}
	return "check whether the broker needs a client certificate (cert and key), and that it supports MQTT 5"
}

// noAuth ignores enhanced authentication. Without a handler, the library panics if a broker
// names a method.
type noAuth struct{}

func (noAuth) Authenticate(*paho.Auth) *paho.Auth { return &paho.Auth{} }
func (noAuth) Authenticated()                     {}

// Close implements kind.Sender.
func (p *publisher) Close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed = true; p.current != nil {
		_ = p.current.conn.SetDeadline(time.Now().Add(time.Second))
		_ = p.current.client.Disconnect(&paho.Disconnect{}) // it closes the connection even if the packet cannot be sent
	}
}
