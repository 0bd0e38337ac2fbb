package services

import (
	"bytes"
	"fmt"
	"net"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/require"

	"outlog/broker"
	"outlog/internal/dev/testkit"
)

// maxRequestBatch lets a few events complete a reader's request.
const maxRequestBatch = 5

func serveInProcess(t *testing.T, settings string) *server.Server {
	opts := &server.Options{Host: "127.0.0.1", Port: server.RANDOM_PORT, NoSigs: true}
	require.NoError(t, opts.ProcessConfigString("jetstream: true\n"+settings))
	opts.StoreDir = t.TempDir()
	opts.AuthTimeout = testkit.Limit.Seconds()
	opts.JetStreamLimits.MaxRequestBatch = maxRequestBatch

	s, err := server.NewServer(opts)
	require.NoError(t, err)
	s.Start()
	t.Cleanup(s.Shutdown)
	require.True(t, s.ReadyForConnections(testkit.Limit))
	return s
}

// prepareStream creates the stream as an administrator would.
func prepareStream(t *testing.T, url string, config jetstream.StreamConfig) jetstream.Stream {
	config.Name = testedStream
	config.Subjects = []string{"outlog.>"}
	stream, err := connect(t, url).CreateStream(testkit.Limited(t), config)
	require.NoError(t, err)
	return stream
}

// link is a TCP proxy that counts, slows down and cuts its connections.
type link struct {
	address                        string
	dials, bytes, createdConsumers atomic.Int64

	bytesPerSecond atomic.Int64             // 0 for no limit
	cutOffServers  atomic.Pointer[[]string] // The link drops the routes of these servers.
	sockets        sync.Map
}

func startLink(t *testing.T, to string) *link {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { _ = listener.Close() })
	l := &link{address: listener.Addr().String()}
	l.cutOffServers.Store(new([]string))

	go func() {
		for near, err := listener.Accept(); err == nil; near, err = listener.Accept() {
			l.dials.Add(1)
			far, err := net.Dial("tcp", to)
			if err != nil {
				_ = near.Close()
				continue
			}
			go l.forward(near, far)
			go l.forward(far, near)
		}
	}()
	return l
}

var serverNamePattern = regexp.MustCompile(`server-\d`)

func (l *link) forward(from, to net.Conn) {
	l.sockets.Store(to, true)
	defer l.sockets.Delete(to)
	defer to.Close()

	var sender []byte
	buffer := make([]byte, 4<<10)
	for {
		n, err := from.Read(buffer)
		if sender == nil {
			sender = bytes.Clone(serverNamePattern.Find(buffer[:n]))
		}
		if err != nil || slices.Contains(*l.cutOffServers.Load(), string(sender)) {
			return
		}

		l.bytes.Add(int64(n))
		l.createdConsumers.Add(int64(bytes.Count(buffer[:n], []byte("CONSUMER.CREATE"))))
		if rate := l.bytesPerSecond.Load(); rate > 0 {
			time.Sleep(time.Duration(n) * time.Second / time.Duration(rate))
		}
		_, _ = to.Write(buffer[:n]) // The other direction notices a failure.
	}
}

func (l *link) disconnect() {
	for socket := range l.sockets.Range {
		_ = socket.(net.Conn).Close()
	}
}

// splitCluster is three servers whose routes can be cut. They announce their IP addresses, while their
// certificate has only a name.
type splitCluster struct {
	t       *testing.T
	servers []*server.Server
	routes  []*link
	files   broker.NATS
}

func startSplitCluster(t *testing.T, settings string) *splitCluster {
	const routeSettings = `
		server_name: "server-%d"
		cluster { name: c, pool_size: -1, compression: off, listen: %q, advertise: %q, routes: ["nats://%s", "nats://%s"] }`

	c := &splitCluster{t: t, files: tlsFiles(t, broker.NATS{})}
	newAuthority(t).issue(year, c.files)
	addresses := []string{testkit.FreeAddress(t), testkit.FreeAddress(t), testkit.FreeAddress(t)}
	for _, address := range addresses {
		c.routes = append(c.routes, startLink(t, address))
	}
	for i, address := range addresses {
		routes := fmt.Sprintf(routeSettings, i, address, c.routes[i].address, c.routes[(i+1)%3].address, c.routes[(i+2)%3].address)
		c.servers = append(c.servers, serveInProcess(t, settings+"\n"+serverTLS(c.files)+routes))
	}

	hasAllPeers := func(s *server.Server) bool { return len(s.JetStreamClusterPeers()) == len(c.servers) }
	await(t, func() error {
		return errorUnless(slices.ContainsFunc(c.servers, hasAllPeers), "the cluster has not formed")
	})
	return c
}

// usersOfTheManual have only the permissions that docs/fleet lists.
const usersOfTheManual = `
	READER = { subscribe: ["_INBOX.>", "_INBOX_orders.>"], publish: [
		"$JS.API.STREAM.INFO.OUTLOG_orders", "$JS.API.STREAM.MSG.GET.OUTLOG_orders",
		"$JS.API.CONSUMER.CREATE.OUTLOG_orders.>", "$JS.API.CONSUMER.MSG.NEXT.OUTLOG_orders.>"] }
	WRITER = { subscribe: "_INBOX_orders.>", publish: [
		"outlog.>", "$JS.API.STREAM.*.OUTLOG_orders", "$JS.API.STREAM.MSG.GET.OUTLOG_orders",
		"$JS.API.CONSUMER.*.OUTLOG_orders.>", "$JS.API.CONSUMER.MSG.NEXT.OUTLOG_orders.>", "$JS.ACK.OUTLOG_orders.>"] }
	authorization { users: [
		{ user: peer, password: p }
		{ user: relay, password: p, permissions: $WRITER }
		{ user: mirror, password: p, permissions: $READER }
		{ user: subscription, password: p, permissions: $READER }
	] }`

func (c *splitCluster) address(index int) broker.NATS {
	at := c.files
	at.URL = tlsURL(c.servers[index].Addr().String())
	at.Replicas = len(c.servers)
	return at
}

// login returns the settings for one of usersOfTheManual.
func (c *splitCluster) login(index int, r role) broker.NATS {
	at := c.address(index)
	at.URL = strings.Replace(at.URL, "//", "//"+string(r)+":p@", 1)
	return at
}

// cutOff drops the routes of these servers, and restores all others.
func (c *splitCluster) cutOff(indexes ...int) {
	var names []string
	for _, index := range indexes {
		names = append(names, c.servers[index].Name())
	}
	for _, route := range c.routes {
		route.cutOffServers.Store(&names)
	}
}

// clientsOf returns the ids of a user's connections to a server.
func (c *splitCluster) clientsOf(index int, r role) (ids []uint64) {
	clients, err := c.servers[index].Connz(&server.ConnzOptions{User: string(r)})
	require.NoError(c.t, err)
	for _, client := range clients.Conns {
		ids = append(ids, client.Cid)
	}
	return ids
}

func (c *splitCluster) streamLeader() *server.Server {
	for _, s := range c.servers {
		if s.JetStreamIsStreamLeader(server.DEFAULT_GLOBAL_ACCOUNT, testedStream) {
			return s
		}
	}
	return nil
}
