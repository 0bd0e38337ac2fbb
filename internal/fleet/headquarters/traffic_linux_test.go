package headquarters_test

import (
	"flag"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"outlog/broker"
	"outlog/internal/dev/testkit"
	"outlog/internal/fleet/headquarters"
	"outlog/node"
	"outlog/relay"
)

var traffic = flag.Duration("traffic", 0, "measure for this long what a site's connection carries, instead of a few seconds at twenty times the pace")

// meteringProxy passes connections on to a server, and counts what they carry.
type meteringProxy struct {
	address string
	mu      sync.Mutex
	open    map[*net.TCPConn]*atomic.Bool // true: what it carries is lost
	bytes   int64                         // of the connections that have ended
	ended   int64                         // how many have
	down    bool                          // new connections lead nowhere
}

func newMeteringProxy(t *testing.T, to string) *meteringProxy {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	m := &meteringProxy{address: ln.Addr().String(), open: map[*net.TCPConn]*atomic.Bool{}}
	t.Cleanup(func() { _ = ln.Close() })
	go func() {
		for c, err := ln.Accept(); err == nil; c, err = ln.Accept() {
			go m.forward(c.(*net.TCPConn), to)
		}
	}()
	return m
}

func (m *meteringProxy) forward(c *net.TCPConn, to string) {
	lost := &atomic.Bool{}
	m.mu.Lock()
	m.open[c] = lost
	lost.Store(m.down)
	m.mu.Unlock()
	if server, err := net.Dial("tcp", to); err == nil {
		var both sync.WaitGroup
		for _, way := range [][2]*net.TCPConn{{c, server.(*net.TCPConn)}, {server.(*net.TCPConn), c}} {
			both.Go(func() {
				_, _ = io.Copy(lossyWriter{way[0], lost}, way[1])
				_ = way[0].CloseWrite()
			})
		}
		both.Wait()
		_ = server.Close()
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.bytes += bytesOnWire(c)
	m.ended++
	delete(m.open, c)
	_ = c.Close()
}

// lossyWriter loses what is written to a connection.
type lossyWriter struct {
	io.Writer
	lost *atomic.Bool
}

func (l lossyWriter) Write(p []byte) (int, error) {
	if l.lost.Load() {
		return len(p), nil
	}
	return l.Writer.Write(p)
}

// blackholeOpenConnections makes open connections lead nowhere, as those of a mobile line that gets another
// address.
func (m *meteringProxy) blackholeOpenConnections() {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, lost := range m.open {
		lost.Store(true)
	}
}

// cut makes open and new connections lead nowhere. restore resets them.
func (m *meteringProxy) cut() (restore func()) {
	m.mu.Lock()
	m.down = true
	m.mu.Unlock()
	m.blackholeOpenConnections()
	return func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.down = false
		for c := range m.open {
			_ = c.Close()
		}
	}
}

// bytesOnWire is what a connection has taken on the wire in both directions: its bytes, and 52
// of IP and TCP for each segment.
func bytesOnWire(c *net.TCPConn) (bytes int64) {
	raw, err := c.SyscallConn()
	if err != nil {
		return 0
	}
	_ = raw.Control(func(fd uintptr) {
		if i, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
			bytes = int64(i.Bytes_acked+i.Bytes_received) + 52*int64(i.Segs_in+i.Segs_out)
		}
	})
	return bytes
}

func (m *meteringProxy) total() int64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	n := m.bytes
	for c := range m.open {
		n += bytesOnWire(c)
	}
	return n
}

// TestDeadConnection: a site notices that its connection leads nowhere, and
// makes another one.
func TestDeadConnection(t *testing.T) {
	testkit.OnlyWhole(t)
	t.Parallel() // it mostly waits
	hub := newHub(t, server.Options{})
	h := startCollector(t, t.TempDir(), hub.nats(), headquarters.Options{})
	line := newMeteringProxy(t, fmt.Sprintf("127.0.0.1:%d", hub.options.Port))
	s := openShop(t, "shop-1", broker.NATS{URL: "nats://" + line.address}, node.Options{Dir: t.TempDir()})
	s.sell(1)
	h.waitFor(1)
	line.blackholeOpenConnections()
	s.sell(1)
	h.waitFor(2)
}

// TestTraffic measures what sites cost that have nothing to send, or cannot: with TLS and
// credentials, as in docs/fleet/connections.md.
func TestTraffic(t *testing.T) {
	t.Parallel() // it mostly waits
	pace, lasts := time.Duration(20), 12*time.Second
	if *traffic > 0 {
		pace, lasts = 1, *traffic
	} else {
		testkit.OnlyWhole(t)
	}
	names := []string{"idle", "unheard", "forbidden"}
	f := readFiles(t, append(names, "other")...)
	o := f.options("hub.conf")
	o.Cluster.Port, o.Routes, o.LeafNode.Port, o.Websocket.Port = 0, nil, 0, 0
	o.PingInterval = 2 * time.Minute / pace
	hub := newHub(t, o)
	hq := startCollector(t, t.TempDir(), f.at(hub, "headquarters"), headquarters.Options{Subjects: []string{"up.idle"}})

	meters, before := map[string]*meteringProxy{}, map[string]int64{}
	for _, name := range names {
		m := newMeteringProxy(t, fmt.Sprintf("127.0.0.1:%d", hub.options.Port))
		at := f.at(hub, strings.Replace(name, "forbidden", "other", 1))
		at.URL = "tls://" + m.address
		openShop(t, name, at, node.Options{Dir: t.TempDir(), Relay: relay.Options{Poll: time.Second / pace, BackoffMax: 2 * time.Minute / pace}}).sell(1)
		meters[name] = m
	}
	hq.waitFor(1)
	time.Sleep(lasts / 4) // until the sites that are held up have reached their longest backoff
	begun := time.Now()
	for name, m := range meters {
		before[name] = m.total()
	}
	time.Sleep(lasts)
	took := time.Since(begun) * pace
	month := func(name string, bytes int64, in time.Duration) {
		mb := float64(bytes) * float64(30*24*time.Hour) / float64(in) / 1e6
		fmt.Printf("a site that is %s: %.0f MB a month\n", name, mb)
		require.Positive(t, mb)
		require.Less(t, mb, 100.0)
	}
	for _, name := range names[:2] {
		month(name, meters[name].total()-before[name], took)
	}
	// Refused connections become as rare as broker.TestRejectedConnectionsBackOff shows.
	m := meters["forbidden"]
	require.Positive(t, m.total())
	m.mu.Lock()
	defer m.mu.Unlock()
	month("forbidden", m.bytes/m.ended, 10*time.Minute)
}

// TestHubTraffic measures what an idle site of headquarters' own hub costs.
func TestHubTraffic(t *testing.T) {
	if *traffic == 0 {
		testkit.RunsElsewhere(t, "-traffic 5m measures")
	}
	t.Parallel() // it mostly waits
	h := startCollector(t, t.TempDir(), ownHub, headquarters.Options{})
	m := newMeteringProxy(t, h.hub)
	openShop(t, "shop", broker.NATS{}, node.Options{Dir: t.TempDir(), Join: h.invite("shop", m.address), NoBroker: true, Relay: relay.Options{Poll: time.Second}}).sell(1)
	h.waitFor(1)
	time.Sleep(10 * time.Second)
	before := m.total()
	time.Sleep(*traffic)
	mb := float64(m.total()-before) * float64(30*24*time.Hour) / float64(*traffic) / 1e6
	fmt.Printf("an idle site of the built-in hub: %.0f MB a month\n", mb)
	require.Positive(t, mb)
	require.Less(t, mb, 100.0)
}
