package headquarters_test

import (
	"crypto/rand"
	"fmt"
	"io"
	"net"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/stretchr/testify/require"

	"outlog/broker"
	"outlog/internal/dev/testkit"
	"outlog/internal/fleet/headquarters"
	"outlog/node"
	"outlog/outbox"
	"outlog/store"
)

// faultyProxy passes connections on to a server, with faults.
type faultyProxy struct {
	address string
	budget  atomic.Int64 // a new connection ends after this many bytes towards the server; 0: never
	era     atomic.Int64 // connections of an earlier era stay open and lead nowhere
	delay   atomic.Int64 // of each read, in each direction
	sent    atomic.Int64 // bytes towards the server
}

func newFaultyProxy(t *testing.T, to string) *faultyProxy {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { _ = ln.Close() })
	proxy := &faultyProxy{address: ln.Addr().String()}
	go func() {
		for c, err := ln.Accept(); err == nil; c, err = ln.Accept() {
			go proxy.forward(c, to)
		}
	}()
	return proxy
}

func (proxy *faultyProxy) forward(client net.Conn, to string) {
	defer client.Close()
	server, err := net.Dial("tcp", to)
	if err != nil {
		return
	}
	defer server.Close()
	era := proxy.era.Load()
	forward := func(to net.Conn, from io.Reader, count *atomic.Int64) {
		buffer := make([]byte, 16<<10)
		for n, err := from.Read(buffer); err == nil; n, err = from.Read(buffer) {
			time.Sleep(time.Duration(proxy.delay.Load()))
			if count.Add(int64(n)); proxy.era.Load() == era {
				_, _ = to.Write(buffer[:n])
			}
		}
		if proxy.era.Load() == era {
			_ = to.Close()
		}
	}
	var up io.Reader = client
	if budget := proxy.budget.Load(); budget > 0 {
		up = io.LimitReader(client, budget)
	}
	go forward(client, server, &atomic.Int64{})
	forward(server, up, &proxy.sent)
}

func (proxy *faultyProxy) nats() broker.NATS { return broker.NATS{URL: "nats://" + proxy.address} }

func (h *hub) address() string { return fmt.Sprint("127.0.0.1:", h.options.Port) }

// appendIncompressible appends an event for each size, with a payload that cannot be compressed.
func (s *shop) appendIncompressible(sizes ...int) {
	s.t.Helper()
	var events []outbox.Event
	for _, size := range sizes {
		payload := make([]byte, size)
		_, _ = rand.Read(payload)
		events = append(events, outbox.Event{AggregateType: "scan", AggregateID: rand.Text(), Type: "Scanned", ContentType: "image/png", Payload: payload})
	}
	s.append(events...)
}

func (s *shop) append(events ...outbox.Event) {
	s.t.Helper()
	require.NoError(s.t, s.node.Update(s.t.Context(), func(tx *store.Tx) error {
		_, err := s.node.Append(s.t.Context(), tx, events...)
		return err
	}))
}

// TestServerWithSmallMessages sends events that exceed the server's max_payload in pieces. Only
// headers cannot be split: such an event blocks its own aggregate, and both ends report it.
func TestServerWithSmallMessages(t *testing.T) {
	t.Parallel()
	hub := newHub(t, server.Options{MaxPayload: 6 << 10})
	h := startCollector(t, t.TempDir(), hub.nats(), headquarters.Options{})
	s := openShop(t, "shop", hub.nats(), node.Options{Dir: t.TempDir()})
	s.appendIncompressible(4<<10, 4<<10, 200<<10, 4<<10, 20<<10)
	arrive := s.events()
	requireUnion(t, h, arrive)

	noise := ""
	for len(noise) < 15<<10 {
		noise += rand.Text()
	}
	s.append(outbox.Event{AggregateType: "order", AggregateID: "1", Type: "Sold", Payload: []byte(`{}`), Headers: map[string]string{"noise": noise}})
	s.sell(1)
	requireUnion(t, h, arrive, s.events()[6:])
	site := h.waitUntil("shop", headquarters.Blocked)
	require.Equal(t, s.events()[5].EventID, site.Logs[0].RefusedID)
	require.Contains(t, site.Logs[0].Refused, "larger than the NATS server takes")
	require.Contains(t, h.reasons(), "site shop: an event is refused, or cannot be sent")
	require.Equal(t, 1, s.node.Status().Upstream.Parked)
}

// TestLinkThatBreaksAfterSomeKilobytes continues a large event where each connection ended.
func TestLinkThatBreaksAfterSomeKilobytes(t *testing.T) {
	testkit.OnlyWhole(t)
	t.Parallel()
	hub := newHub(t, server.Options{})
	h := startCollector(t, t.TempDir(), hub.nats(), headquarters.Options{})
	link := newFaultyProxy(t, hub.address())
	link.budget.Store(70 << 10)
	s := openShop(t, "shop", link.nats(), node.Options{Dir: t.TempDir()})
	s.appendIncompressible(100, 700<<10, 100)
	requireUnion(t, h, s.events())
	require.Less(t, link.sent.Load(), int64(2*700<<10), "no upload starts over")
	h.waitUntil("shop", headquarters.Current)
}

// TestLeafHidesASmallerHub: the hub drops the leaf's connection at each request above its
// max_payload, which the site does not know.
func TestLeafHidesASmallerHub(t *testing.T) {
	testkit.OnlyWhole(t)
	t.Parallel() // it mostly waits
	hub := newHub(t, server.Options{MaxPayload: 32 << 10, LeafNode: server.LeafNodeOpts{Host: "127.0.0.1", Port: server.RANDOM_PORT}})
	leaf := newHub(t, server.Options{LeafNode: server.LeafNodeOpts{ReconnectInterval: 50 * time.Millisecond,
		Remotes: []*server.RemoteLeafOpts{{URLs: []*url.URL{{Scheme: "nats", Host: fmt.Sprint("127.0.0.1:", hub.leafPort())}}}}}})
	h := startCollector(t, t.TempDir(), hub.nats(), headquarters.Options{})
	s := openShop(t, "shop", leaf.nats(), node.Options{Dir: t.TempDir()})
	s.appendIncompressible(400<<10, 100)
	requireUnion(t, h, s.events())
}

// TestHeadquartersLeavesADeadServer black-holes the connection of headquarters.
func TestHeadquartersLeavesADeadServer(t *testing.T) {
	testkit.OnlyWhole(t)
	t.Parallel() // it mostly waits
	hub := newHub(t, server.Options{})
	link := newFaultyProxy(t, hub.address())
	h := startCollector(t, t.TempDir(), link.nats(), headquarters.Options{})
	s := openShop(t, "shop", hub.nats(), node.Options{Dir: t.TempDir()})
	s.sell(1)
	h.waitFor(1)
	link.era.Add(1)
	s.sell(1)
	h.waitFor(2)
}

// TestFarSiteJoins connects to headquarters' own hub with a round trip of 1.5 s.
func TestFarSiteJoins(t *testing.T) {
	testkit.OnlyWhole(t)
	t.Parallel() // it mostly waits
	h := startCollector(t, t.TempDir(), ownHub, headquarters.Options{})
	link := newFaultyProxy(t, h.hub)
	link.delay.Store(int64(750 * time.Millisecond))
	s := join(t, "shop", h.invite("shop", link.address), t.TempDir())
	s.sell(1)
	h.waitFor(1)
}

// TestExternalServerOverWebSocket uses the WebSocket port of examples/fleet/hub.conf.
func TestExternalServerOverWebSocket(t *testing.T) {
	t.Parallel()
	f := readFiles(t, "shop-042")
	o := f.options("hub.conf")
	o.Cluster.Port, o.Routes, o.LeafNode.Port = 0, nil, 0
	o.Websocket.Host, o.Websocket.Port = "127.0.0.1", server.RANDOM_PORT
	require.GreaterOrEqual(t, min(o.TLSTimeout, o.AuthTimeout, o.LeafNode.TLSTimeout, o.LeafNode.AuthTimeout, o.Websocket.AuthTimeout, o.Websocket.HandshakeTimeout.Seconds()), 15.0,
		"a site with a round trip of 1.5 s needs 7 s to connect")
	hub := newHub(t, o)
	h := startCollector(t, t.TempDir(), f.at(hub, "headquarters"), headquarters.Options{})
	at := f.at(hub, "shop-042")
	at.URL = hub.server.WebsocketURL()
	require.True(t, strings.HasPrefix(at.URL, "wss://"))
	s := openShop(t, "shop-042", at, node.Options{Dir: t.TempDir()})
	s.sell(3)
	requireUnion(t, h, s.events())
}

// TestCloneDoesNotDelayTheOriginal lets the clone append first. The original then sends only
// its new event, also when it starts without one.
func TestCloneDoesNotDelayTheOriginal(t *testing.T) {
	testkit.OnlyWhole(t)
	t.Parallel()
	hub := newHub(t, server.Options{})
	h, dir := startCollector(t, t.TempDir(), hub.nats(), headquarters.Options{}), t.TempDir()
	original := openShop(t, "shop", hub.nats(), node.Options{Dir: dir})
	original.appendIncompressible(200<<10, 200<<10, 200<<10)
	require.NoError(t, original.node.Drain(testkit.Limited(t)))
	original.stop()
	clone := openShop(t, "shop", hub.nats(), node.Options{Dir: copyDir(t, dir)})
	clone.sell(1)
	h.waitFor(4)

	link := newFaultyProxy(t, hub.address())
	original = openShop(t, "shop", link.nats(), node.Options{Dir: dir})
	h.waitUntil("shop", headquarters.Copied)
	original.sell(1)
	requireUnion(t, h, original.events(), clone.events())
	require.Less(t, link.sent.Load(), int64(200<<10))
	require.Zero(t, h.site("shop").MissingEvents)
	require.NoError(t, original.node.Drain(testkit.Limited(t)))
	require.True(t, original.published().OK, original.published().Detail)
}

// TestTwoOnOneSubject runs two headquarters on one subject by mistake. Both report it, and so
// does the site, but neither stops.
func TestTwoOnOneSubject(t *testing.T) {
	t.Parallel()
	hub := newHub(t, server.Options{})
	first := startCollector(t, t.TempDir(), hub.nats(), headquarters.Options{Name: "rack-1", Subjects: []string{"up.*", "up.shop-1"}})
	s := openShop(t, "shop-1", hub.nats(), node.Options{Dir: t.TempDir()})
	s.sell(20)
	first.waitFor(20)
	require.NotContains(t, first.reasons(), "two headquarters", "its own subjects overlap")
	second := startCollector(t, t.TempDir(), hub.nats(), headquarters.Options{Name: "rack-2"})
	const want = "two headquarters respond to site shop-1: rack-1 and rack-2"
	eventually(t, "all three report it", func() bool {
		return strings.Contains(first.reasons(), want) && strings.Contains(second.reasons(), want) && strings.Contains(fmt.Sprint(s.node.Health(t.Context())), want)
	})
	require.Nil(t, first.hq.Outage())
	require.Nil(t, second.hq.Outage())
	second.stop()
	s.sell(1)
	requireUnion(t, first, s.events())
}
