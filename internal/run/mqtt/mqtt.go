// Package mqtt is the kind of target that publishes events to an MQTT broker.
package mqtt

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net"
	"net/url"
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
	"outlog/internal/deliver/mask"
	"outlog/internal/deliver/network"
	"outlog/internal/deliver/placeholder"
	"outlog/internal/engine/dispatch"
)

// MQTT publishes each event to a broker, with MQTT 5 and QoS 1. Earlier versions are not
// supported, because their brokers acknowledge even a message that they deny.
type MQTT struct {
	// URL has the scheme mqtt, mqtts, ws or wss.
	URL string
	// Proxy is the URL of an HTTP or SOCKS5 proxy, for wss.
	Proxy string
	// Retain makes the broker keep the last message of each topic for later subscribers.
	Retain bool
	// Topic may have placeholders.
	Topic              string
	Username, Password string
	// ClientID is empty if the broker is to assign one.
	ClientID string
	network.Network
}

// maxSettingBytes limits the topic and the credentials. The protocol allows 65,535 bytes, and the
// escaped fields of an event must fit too.
const maxSettingBytes = 16 << 10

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
	_, errURL := m.newPublisher()
	errs := []error{errURL, m.Network.Check(), checkTopic(m.Topic)}

	fields := []struct{ key, value string }{
		{"topic", m.Topic},
		{"username", m.Username},
		{"password", m.Password},
		{"client_id", m.ClientID},
	}
	for _, field := range fields {
		if len(field.value) > maxSettingBytes {
			errs = append(errs, kind.SettingErrorf(field.key, "longer than 16 KiB"))
		}
	}
	return errors.Join(errs...)
}

// Open implements kind.Target.
func (m *MQTT) Open(kind.Env) (kind.Sender, error) {
	p, err := m.newPublisher()
	if err != nil {
		return nil, err
	}
	return p, nil
}

// Placeholders implements kind.Templated.
func (m *MQTT) Placeholders() (byType map[string][]string, batchConflict string) {
	// An MQTT message always has one event, so there is no conflict with batching.
	return map[string][]string{"*": placeholder.Parse(m.Topic).Names}, ""
}

// newPublisher checks the URL, and returns a publisher for it.
func (m *MQTT) newPublisher() (*publisher, error) {
	u, err := url.Parse(m.URL)
	isMQTTURL := err == nil && network.IsServerURL(u, "mqtt", "mqtts", "ws", "wss")
	if !isMQTTURL {
		return nil, kind.SettingErrorf("mqtt", "not an MQTT URL; "+
			"write it like mqtts://broker.example or wss://broker.example/mqtt, or mqtt://localhost:1883 without TLS")
	}

	p := &publisher{
		settings:      m,
		url:           u,
		topic:         placeholder.Parse(m.Topic),
		plaintext:     u.Scheme == "mqtt" || u.Scheme == "ws",
		usesWebSocket: u.Scheme == "ws" || u.Scheme == "wss",
	}

	hasPathOrQuery := strings.Trim(u.Path, "/") != "" || u.RawQuery != ""
	switch {
	case u.User != nil:
		return nil, kind.SettingErrorf("mqtt", "remove the credentials from the URL; use username and password")
	case hasPathOrQuery && !p.usesWebSocket:
		return nil, kind.SettingErrorf("mqtt", "remove the path from the URL; use topic")
	case u.Scheme != "wss" && m.Proxy != "":
		return nil, kind.SettingErrorf("proxy",
			"only a WebSocket with TLS can use a proxy; write the broker's wss:// URL")
	case m.Proxy == "" && m.Guard(u.Hostname(), p.plaintext).Precheck() != nil:
		return nil, kind.SettingErrorf("mqtt", "plain mqtt is allowed only to this machine and private networks; "+
			"use mqtts or wss, or, if the name belongs to a private network, list that network in allow")
	}

	if p.route, err = m.Route("mqtt", u.Hostname(), p.plaintext, m.Proxy); err != nil {
		return p, err
	}
	if p.plaintext && m.Proxy == "" {
		err = m.CheckWithoutTLS()
	}
	return p, err
}

func checkTopic(topic string) error {
	if name := placeholder.FindUnknown(topic); name != "" {
		return kind.SettingErrorf("topic", "unknown placeholder %s; valid ones are %s", name, placeholder.ValidNames)
	}

	sample := strings.Join(placeholder.Parse(topic).Literals, "x")
	isForbidden := func(r rune) bool { return !unicode.IsGraphic(r) || strings.ContainsRune("+#{}", r) }
	if sample == "" || strings.ContainsFunc(sample, isForbidden) {
		return kind.SettingErrorf("topic",
			"not a topic to publish to; write it like shop/{aggregate_type}/{type}, without + or #")
	}
	return nil
}

// publisher is the sender of an MQTT target. It keeps no session at the broker: outlog's log is
// the store, and an unacknowledged event is published again on the next connection.
type publisher struct {
	settings                 *MQTT
	url                      *url.URL
	topic                    placeholder.Template
	plaintext, usesWebSocket bool
	route                    network.Route
	connectGroup             singleflight.Group

	mu      sync.Mutex
	current *session // nil before the first connection
	closed  bool

	grace subscriberGrace
}

// session is one connection to the broker.
type session struct {
	client         *paho.Client
	conn           net.Conn
	maxPacketBytes int64 // 0 if the broker states no limit
	dropped        atomic.Bool

	// A stale connection is replaced when no publish is using it.
	stale        atomic.Bool
	inFlight     atomic.Int32
	authFailures atomic.Int32 // It counts consecutive failures.

	// serverDisconnect buffers the DISCONNECT packet that the broker may send.
	serverDisconnect chan *paho.Disconnect
}

// drop closes the connection, usually with a reset, which ends all publishes that wait on it.
func (s *session) drop() {
	s.dropped.Store(true)
	_ = s.conn.Close() // It may be closed already.
}

// disconnect closes the connection cleanly, by sending DISCONNECT to the broker.
func (s *session) disconnect() {
	s.dropped.Store(true)
	network.ResetOnClose(s.conn, false)
	_ = s.conn.SetDeadline(time.Now().Add(time.Second))
	// Disconnect closes the connection even if the packet cannot be sent.
	_ = s.client.Disconnect(&paho.Disconnect{})
}

// Secrets implements kind.SecretHolder.
func (p *publisher) Secrets() []string {
	return slices.Concat(mask.URLTokens(p.url, mask.MinTokenLength), []string{p.settings.Password}, p.route.Secrets())
}

// DropCredentials implements kind.CredentialCache. It marks the connection for replacement,
// because a broker checks credentials only when a client connects.
func (p *publisher) DropCredentials() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.current != nil {
		p.current.stale.Store(true)
	}
}

// Send implements kind.Sender.
func (p *publisher) Send(ctx context.Context, e kind.Event) dispatch.Result {
	topic := p.topic.Fill(e, placeholder.Topic)
	if topic == "" || len(topic) > math.MaxUint16 {
		return kind.PlaceholderFailure(errors.New("the topic would be empty, or longer than 65,535 bytes"))
	}

	s, result := p.getSession(ctx)
	if s != nil {
		s.inFlight.Add(1)
		defer s.inFlight.Add(-1)
		result = s.publish(ctx, topic, p.settings.Retain && !e.IsTest, e)
		s.countAuthFailures(result)
		if !e.IsTest {
			result = p.grace.apply(result, time.Now())
		}
	}
	result.Request = "PUBLISH " + topic
	return result
}

// countAuthFailures marks the session as stale after several unauthorized publishes in a row.
func (s *session) countAuthFailures(result dispatch.Result) {
	if !result.Unauthorized {
		s.authFailures.Store(0)
		return
	}
	if s.authFailures.Add(1) >= kind.MaxAuthFailures {
		s.stale.Store(true)
	}
}

// publish sends an event with QoS 1, and waits for the broker's acknowledgement.
func (s *session) publish(ctx context.Context, topic string, retain bool, e kind.Event) dispatch.Result {
	message := &paho.Publish{
		QoS:     1,
		Topic:   topic,
		Retain:  retain,
		Payload: e.Body,
		Properties: &paho.PublishProperties{
			ContentType: e.ContentType(),
			User:        paho.UserProperties{{Key: "event_id", Value: e.ID}},
		},
	}

	const overhead = 32 // This covers a packet's fixed header, lengths and ids.
	size := int64(len(e.Body) + len(message.Topic) + len(e.ContentType()) + len(e.ID) + overhead)
	if s.maxPacketBytes > 0 && size > s.maxPacketBytes {
		return dispatch.Result{
			Code:   packets.DisconnectPacketTooLarge,
			Status: fmt.Sprintf("the message is larger than the broker's limit of %d bytes", s.maxPacketBytes),
		}
	}

	// If the publish times out, the connection is dropped so that the next attempt reconnects.
	cancelDrop := context.AfterFunc(ctx, s.drop)
	defer cancelDrop()

	ack, err := s.client.Publish(ctx, message)
	switch {
	case ack != nil:
		return ackResult(ack, retain)
	case ctx.Err() != nil:
		s.drop()
		return dispatch.Result{Status: fmt.Sprint("no acknowledgement: ", context.Cause(ctx))}
	case errors.Is(err, paho.ErrInvalidArguments) && strings.Contains(err.Error(), "retain"):
		return dispatch.Result{
			Verdict: dispatch.Outage,
			Status:  "the broker does not support retained messages; remove retain",
		}
	case errors.Is(err, paho.ErrInvalidArguments):
		return dispatch.Result{Verdict: dispatch.Outage, Status: "the broker does not support QoS 1"}
	}

	s.drop()
	return s.connectionLostResult()
}

// ackResult converts the broker's acknowledgement to a result.
func ackResult(ack *paho.PublishResponse, isRetained bool) dispatch.Result {
	result := dispatch.Result{
		Code:         int(ack.ReasonCode),
		Status:       "answered " + reasonText(ack.ReasonCode),
		Unauthorized: ack.ReasonCode == packets.PubackNotAuthorized,
	}
	if ack.Properties != nil {
		result.Response = ack.Properties.ReasonString
	}

	switch {
	case ack.ReasonCode == packets.PubackNoMatchingSubscribers && !isRetained:
		result.Verdict = dispatch.Delivered
		result.NoSubscriber = true
		result.Response = strings.TrimSpace("no matching subscribers\n" + result.Response)
	case ack.ReasonCode < minFailureCode:
		result.Verdict = dispatch.Delivered
	case ack.ReasonCode == packets.PubackQuotaExceeded:
		result.Verdict, result.After = dispatch.Throttled, kind.MinRetryAfter
	}
	return result
}

// connectionLostResult returns the result of a publish whose connection has ended. Any message
// in flight may be the cause, so the dispatcher then resends each of them alone.
func (s *session) connectionLostResult() dispatch.Result {
	// The library reports the broker's reason only after it has ended the publishes.
	const disconnectWait = 100 * time.Millisecond

	select {
	case packet := <-s.serverDisconnect:
		s.serverDisconnect <- packet // Put it back for the other publishes.
		return disconnectResult(packet)
	case <-time.After(disconnectWait):
		return dispatch.Result{
			Verdict:        dispatch.Outage,
			ConnectionLost: true,
			Status:         "no connection: the connection to the broker was lost",
		}
	}
}

// disconnectResult converts the broker's DISCONNECT packet to a result.
func disconnectResult(packet *paho.Disconnect) dispatch.Result {
	result := dispatch.Result{
		Verdict:        dispatch.Outage,
		ConnectionLost: true,
		Code:           int(packet.ReasonCode),
		Status:         "the broker disconnected with " + reasonText(packet.ReasonCode),
	}
	if packet.Properties != nil {
		result.Response = packet.Properties.ReasonString
	}

	switch packet.ReasonCode {
	case packets.DisconnectMalformedPacket, packets.DisconnectProtocolError, packets.DisconnectNotAuthorized,
		packets.DisconnectTopicNameInvalid, packets.DisconnectPacketTooLarge, packets.DisconnectPayloadFormatInvalid:
		result.Verdict = dispatch.Failed
	case packets.DisconnectQuotaExceeded, packets.DisconnectMessageRateTooHigh:
		result.Verdict = dispatch.Throttled
		result.ConnectionLost = false
		result.After = kind.MinRetryAfter
	case packets.DisconnectServerShuttingDown, packets.DisconnectSessionTakenOver:
		result.ConnectionLost = false // No message has caused the disconnect.
	}
	return result
}

var reasonNames = map[byte]string{
	0x00: "Success",
	0x10: "No matching subscribers",
	0x80: "Unspecified error",
	0x81: "Malformed packet",
	0x82: "Protocol error",
	0x83: "Implementation specific error",
	0x84: "Unsupported protocol version",
	0x85: "Client identifier not valid",
	0x86: "Bad user name or password",
	0x87: "Not authorized",
	0x88: "Server unavailable",
	0x89: "Server busy",
	0x8A: "Banned",
	0x8B: "Server shutting down",
	0x8C: "Bad authentication method",
	0x8D: "Keep alive timeout",
	0x8E: "Session taken over",
	0x90: "Topic name invalid",
	0x91: "Packet identifier in use",
	0x93: "Receive maximum exceeded",
	0x95: "Packet too large",
	0x96: "Message rate too high",
	0x97: "Quota exceeded",
	0x98: "Administrative action",
	0x99: "Payload format invalid",
	0x9A: "Retain not supported",
	0x9B: "QoS not supported",
	0x9C: "Use another server",
	0x9D: "Server moved",
	0x9F: "Connection rate exceeded",
	0xA0: "Maximum connect time",
}

func reasonText(code byte) string {
	return strings.TrimSpace(fmt.Sprintf("0x%02X %s", code, reasonNames[code]))
}

// getSession returns an open session. If it cannot connect, it returns nil and the attempt's
// result. Concurrent callers share one attempt to connect.
func (p *publisher) getSession(ctx context.Context) (*session, dispatch.Result) {
	connected := p.connectGroup.DoChan("", func() (any, error) { return p.reuseOrConnect(sessionOptionsFor(ctx)) })

	select {
	case r := <-connected:
		if r.Err != nil {
			return nil, connectFailureResult(r.Err)
		}
		return r.Val.(*session), dispatch.Result{}
	case <-ctx.Done():
		return nil, connectFailureResult(context.Cause(ctx))
	}
}

// reuseOrConnect returns the current session if it is still usable, and otherwise replaces it.
func (p *publisher) reuseOrConnect(opts sessionOptions) (*session, error) {
	p.mu.Lock()
	current := p.current
	p.mu.Unlock()

	if current != nil {
		isOpen := !current.dropped.Load() && !kind.IsClosed(current.client.Done())
		switch {
		case !isOpen:
			p.grace.recordOutage()
		case current.stale.Load() && current.inFlight.Load() == 0:
			current.disconnect()
		default:
			return current, nil
		}
	}

	next, err := p.connect(opts)
	if err != nil {
		p.grace.recordOutage()
		return nil, err
	}
	p.grace.recordConnection(time.Now())

	p.mu.Lock()
	defer p.mu.Unlock()
	p.current = next
	if p.closed {
		next.drop()
	}
	return next, nil
}

// connectFailureResult converts a failure to connect to a result, which is always an outage.
func connectFailureResult(err error) dispatch.Result {
	refusal, ok := errors.AsType[connectRefusedError](err)
	if !ok {
		return dispatch.Result{Verdict: dispatch.Outage, Status: "no connection: " + err.Error()}
	}

	return dispatch.Result{
		Verdict:  dispatch.Outage,
		Code:     int(refusal.code),
		Status:   refusal.Error(),
		Response: refusal.reason,
		Unauthorized: refusal.code == packets.ConnackBadUsernameOrPassword ||
			refusal.code == packets.ConnackNotAuthorized,
	}
}

// Close implements kind.Sender.
func (p *publisher) Close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closed = true
	if p.current != nil {
		p.current.disconnect()
	}
}
