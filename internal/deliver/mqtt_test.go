package deliver

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/eclipse/paho.golang/packets"
	"github.com/eclipse/paho.golang/paho"
	"github.com/stretchr/testify/require"

	"outlog/internal/deliver/network"
	"outlog/internal/dev/testkit"
	"outlog/internal/engine/dispatch"
	"outlog/internal/run/mqtt"
)

// mosquitto is a real broker on a loopback port.
type mosquitto struct {
	t            *testing.T
	dir, address string
	process      *exec.Cmd
}

// newMosquitto starts a broker. The user shop may use shop/#, and other clients may only read it.
func newMosquitto(t *testing.T, settings string) *mosquitto {
	testkit.NeedsPrograms(t, "mosquitto_passwd")
	port := testkit.FreePort(t)
	me, err := user.Current()
	require.NoError(t, err)
	m := &mosquitto{t: t, dir: t.TempDir(), address: fmt.Sprint("127.0.0.1:", port)}
	for name, text := range map[string]string{
		"acl":  "topic read shop/#\nuser shop\ntopic readwrite shop/#\n",
		"conf": fmt.Sprintf("user %s\nallow_anonymous true\npassword_file passwords\nacl_file acl\nlistener %d 127.0.0.1\n%s", me.Username, port, settings),
	} {
		require.NoError(t, os.WriteFile(filepath.Join(m.dir, name), []byte(text), 0o600))
	}
	require.NoError(t, exec.Command("mosquitto_passwd", "-b", "-c", filepath.Join(m.dir, "passwords"), "shop", "correct-horse").Run())
	m.start()
	t.Cleanup(m.kill)
	return m
}

func (m *mosquitto) start() {
	path, err := exec.LookPath("mosquitto")
	if err != nil {
		path = "/usr/sbin/mosquitto"
	}
	m.process = exec.Command(path, "-c", "conf")
	m.process.Dir = m.dir
	log, err := m.process.StderrPipe()
	require.NoError(m.t, err)
	require.NoError(m.t, m.process.Start())
	lines, said := bufio.NewScanner(log), ""
	for !strings.HasSuffix(said, " running") {
		require.True(m.t, lines.Scan(), said)
		said += "\n" + lines.Text()
	}
	go func() {
		for lines.Scan() {
		}
	}()
}

func (m *mosquitto) kill() {
	_ = m.process.Process.Kill()
	_ = m.process.Wait()
}

func (m *mosquitto) target(topic string) *mqtt.MQTT {
	return &mqtt.MQTT{URL: "mqtt://" + m.address, Topic: topic, Username: "shop", Password: "correct-horse"}
}

// subscribe returns the messages of shop/#.
func (m *mosquitto) subscribe() <-chan *paho.Publish {
	conn, err := net.Dial("tcp", m.address)
	require.NoError(m.t, err)
	m.t.Cleanup(func() { _ = conn.Close() })
	got := make(chan *paho.Publish, 1000)
	c := paho.NewClient(paho.ClientConfig{Conn: packets.NewThreadSafeConn(conn), PacketTimeout: time.Minute,
		OnPublishReceived: []func(paho.PublishReceived) (bool, error){func(p paho.PublishReceived) (bool, error) { got <- p.Packet; return true, nil }}})
	_, err = c.Connect(m.t.Context(), &paho.Connect{CleanStart: true})
	require.NoError(m.t, err)
	_, err = c.Subscribe(m.t.Context(), &paho.Subscribe{Subscriptions: []paho.SubscribeOptions{{Topic: "shop/#", QoS: 1}}})
	require.NoError(m.t, err)
	return got
}

func TestMQTT(t *testing.T) {
	t.Parallel()
	m := newMosquitto(t, "max_packet_size 2000\n")
	e := event
	e.AggregateType, e.AggregateID = "order", "a/+#\x00é"
	c := open(t, Spec{To: m.target("shop/{aggregate_type}/{aggregate_id}/{type}")})
	require.NoError(t, c.sendUnlogged(t.Context(), e).Err(), "a message without subscribers is delivered")
	got := m.subscribe()
	require.NoError(t, c.sendUnlogged(t.Context(), e).Err())
	message := testkit.Receive(t, got)
	require.Equal(t, []any{"shop/order/a%2F%2B%23%00é/OrderPlaced", e.Body, e.ID, byte(1)}, []any{message.Topic, message.Payload, message.Properties.User.Get("event_id"), message.QoS})

	e.Body = make([]byte, 2000)
	r := c.sendUnlogged(t.Context(), e)
	require.Equal(t, []any{dispatch.Failed, "the message is larger than the broker's limit of 2000 bytes"}, []any{r.Verdict, r.Status})

	r = open(t, Spec{To: m.target("denied/{type}")}).sendUnlogged(t.Context(), event)
	require.Equal(t, []any{dispatch.Failed, "answered 0x87 Not authorized"}, []any{r.Verdict, r.Status})

	stranger := m.target("shop/x")
	stranger.Password = "wrong"
	r = open(t, Spec{To: stranger}).sendUnlogged(t.Context(), event)
	require.Equal(t, []any{dispatch.Outage, true}, []any{r.Verdict, r.Unauthorized}, r.Status)
}

func TestMQTTOverTLS(t *testing.T) {
	t.Parallel()
	server, serverKey := testkit.SelfSigned(t, "broker")
	cert, key := testkit.SelfSigned(t, "shop")
	m := newMosquitto(t, fmt.Sprintf("certfile %s\nkeyfile %s\ncafile %s\nrequire_certificate true\n", server, serverKey, cert))
	for want, n := range map[dispatch.Verdict][]network.Network{dispatch.Delivered: {{CA: server, Cert: cert, Key: key}}, dispatch.Outage: {{CA: server}, {Cert: cert, Key: key}}} {
		for _, network := range n {
			to := m.target("shop/x")
			to.URL, to.Network = "mqtts://"+m.address, network
			r := open(t, Spec{To: to}).sendUnlogged(t.Context(), event)
			require.Equal(t, want, r.Verdict, r.Status)
		}
	}
}

// TestMQTTBrokerIsKilled while it has unacknowledged messages: they are sent again, in order per
// aggregate, and use up no attempt.
func TestMQTTBrokerIsKilled(t *testing.T) {
	testkit.OnlyInCI(t)
	t.Parallel()
	m := newMosquitto(t, "")
	spec := Spec{Name: "cloud", To: m.target("shop/{aggregate_id}"), Timeout: time.Hour,
		Schedule: dispatch.Schedule{MaxAttempts: 1}}
	f := start(t, spec)
	f.emit("0", -1)
	f.awaitDelivered()
	if exec.Command("kill", "-STOP", strconv.Itoa(m.process.Process.Pid)).Run() != nil {
		t.Skip("the test needs the program kill, to freeze the broker")
	}
	for i := range 12 {
		f.emit(strconv.Itoa(i%3), i)
	}
	require.Eventually(t, func() bool { return f.node.Status().Consumers[0].Running == 3 }, testkit.Limit, time.Millisecond)
	m.kill()
	f.awaitQuery("1", `SELECT count(*) > 0 FROM outlog_parked WHERE cause = 'outage'`)
	f.apply()
	f.awaitQuery("0", `SELECT running FROM outlog_consumers`) // so that the subscriber is there first
	m.start()
	got, seen := m.subscribe(), map[string][]int{}
	f.apply(spec)
	for range 12 {
		var e struct{ Payload int }
		message := testkit.Receive(t, got)
		require.NoError(t, json.Unmarshal(message.Payload, &e))
		seen[message.Topic] = append(seen[message.Topic], e.Payload)
	}
	require.Equal(t, map[string][]int{"shop/0": {0, 3, 6, 9}, "shop/1": {1, 4, 7, 10}, "shop/2": {2, 5, 8, 11}}, seen)
	f.awaitDelivered()

	m.kill()
	f.emit("0", 12)
	f.awaitQuery("outage", `SELECT cause FROM outlog_parked`)
	m.start()
	f.awaitDelivered() // the same sender has reconnected
}

// TestMQTTOverWebSocket, directly and through a proxy. A retained message reaches a later subscriber.
func TestMQTTOverWebSocket(t *testing.T) {
	t.Parallel()
	cert, key := testkit.SelfSigned(t, "broker")
	address := testkit.FreeAddress(t)
	m := newMosquitto(t, fmt.Sprintf("listener %s 127.0.0.1\nsocket_domain ipv4\nprotocol websockets\ncertfile %s\nkeyfile %s\n", address[strings.Index(address, ":")+1:], cert, key))
	tunnels := make(chan string, 10)
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		tunnels <- r.Method + " " + r.Host
		client, _, errClient := http.NewResponseController(w).Hijack()
		broker, errBroker := net.Dial("tcp", address)
		if errClient != nil || errBroker != nil {
			return
		}
		_, _ = io.WriteString(client, "HTTP/1.1 200 OK\r\n\r\n")
		go func() { _, _ = io.Copy(broker, client); _ = broker.Close() }()
		_, _ = io.Copy(client, broker)
		_ = client.Close()
	}))
	defer proxy.Close()
	for name, through := range map[string]string{"direct": "", "proxy": proxy.URL} {
		to := m.target("shop/" + name + "/{payload.sku}")
		to.URL, to.CA, to.Proxy, to.Retain = "wss://"+address+"/mqtt", cert, through, true
		c := open(t, Spec{To: to})
		for range 2 {
			r := c.sendUnlogged(t.Context(), withPayload(`{"sku":"a/1","pad":"`+strings.Repeat("x", 100_000)+`"}`))
			require.NoError(t, r.Err())
			require.Equal(t, "PUBLISH shop/"+name+"/a%2F1", r.Request)
			c.sender.dropCredentials()
		}
	}
	require.Len(t, tunnels, 2, "the second message had a new connection")
	require.Equal(t, "CONNECT "+address, <-tunnels)
	got := m.subscribe()
	require.ElementsMatch(t, []string{"shop/direct/a%2F1", "shop/proxy/a%2F1"}, []string{testkit.Receive(t, got).Topic, testkit.Receive(t, got).Topic})
}

// TestMQTTRefusalsAreExplained with what the broker has said.
func TestMQTTRefusalsAreExplained(t *testing.T) {
	for reply, want := range map[string]string{
		"\x20\x02\x00\x01":                                      "it speaks only MQTT 3",
		"\x20\x0a\x00\x87\x07\x1f\x00\x04nope":                  "0x87 Not authorized\nnope",
		"\x20\x05\x00\x00\x02\x25\x00":                          "does not support retained messages",
		"\x20\x03\x00\x00\x00|\xe0\x09\x98\x07\x1f\x00\x04nope": "0x98 Administrative action\nnope",
	} {
		ln, err := net.Listen("tcp", "127.0.0.1:0")
		require.NoError(t, err)
		defer ln.Close()
		go func() {
			if conn, err := ln.Accept(); err == nil {
				defer conn.Close()
				for packet := range strings.SplitSeq(reply, "|") {
					_, _ = packets.ReadPacket(conn)
					_, _ = io.WriteString(conn, packet)
				}
				_, _ = io.Copy(io.Discard, conn)
			}
		}()
		require.ErrorContains(t, open(t, Spec{To: &mqtt.MQTT{URL: "mqtt://" + ln.Addr().String(), Topic: "a", Retain: true}}).sendUnlogged(t.Context(), event).Err(), want)
	}
}
