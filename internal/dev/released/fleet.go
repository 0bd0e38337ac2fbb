package released

import (
	"net"
	"sync"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
)

// SiteSubject is the subject on which the site of the installation "fleet" sends requests.
const SiteSubject = "up.shop-1"

// Fleet is the installation "fleet": one site and its headquarters in the same folder, with a
// NATS server between them and a webhook at headquarters.
type Fleet struct {
	Installation
	Receiver *Receiver
	Hub      *nats.Conn
}

// NewFleet starts the NATS server and the receiver.
func NewFleet(in Installation) Fleet {
	s, err := server.NewServer(&server.Options{Host: "127.0.0.1", Port: server.RANDOM_PORT, NoSigs: true})
	require.NoError(in.T, err)
	s.Start()
	in.T.Cleanup(func() { s.Shutdown(); s.WaitForShutdown() })
	require.True(in.T, s.ReadyForConnections(testkit.Limit))
	conn, err := nats.Connect(s.ClientURL(), nats.Timeout(testkit.Limit), nats.CustomInboxPrefix("_INBOX_shop-1")) // as a site has it
	require.NoError(in.T, err)
	in.T.Cleanup(conn.Close)
	return Fleet{in, NewReceiver(in.T, nil), conn}
}

// StartHeadquarters starts headquarters, and waits until it responds to requests.
func (f Fleet) StartHeadquarters() *Service {
	s := f.Start("run --dir hq --collect --http 127.0.0.1:0 --nats-url " + f.Hub.ConnectedUrl() + " --webhook " + f.Receiver.URL + "/webhook")
	f.Until("headquarters has subscribed", func() bool {
		_, err := f.Hub.Request(SiteSubject, nil, testkit.Limit) // the response is an error; without a subscriber there is none
		return err == nil
	})
	return s
}

// StartSite starts the site.
func (f Fleet) StartSite() *Service {
	return f.Start("run --db app.db --site shop-1 --http 127.0.0.1:0 --upstream " + f.Hub.ConnectedUrl())
}

// Resume starts both nodes, commits one more row, and waits until headquarters has delivered
// it. It returns the site's requests, and lines that describe headquarters' output.
func (f Fleet) Resume() (requests [][]byte, surface []string) {
	var mu sync.Mutex
	hq := f.StartHeadquarters()
	_, err := f.Hub.Subscribe(SiteSubject, func(m *nats.Msg) {
		mu.Lock()
		defer mu.Unlock()
		requests = append(requests, m.Data)
	})
	require.NoError(f.T, err)
	require.NoError(f.T, f.Hub.FlushTimeout(testkit.Limit))
	site := f.StartSite()
	f.Emit("OrderPlaced", "sale-5")
	f.Until("headquarters has caught up", f.Receiver.Has("webhook", "sale-5"))
	site.Stop()
	surface = stopHeadquarters(f.Installation, hq)
	mu.Lock()
	defer mu.Unlock()
	return requests, surface
}

// stopHeadquarters stops and verifies headquarters, and returns lines that describe its output.
func stopHeadquarters(in Installation, hq *Service) (surface []string) {
	surface = metrics(string(hq.Request("GET /metrics", "", "").Body))
	hq.Stop()
	surface = append(surface, printed(in.Try, "sites", []string{"sites", "--json", "--dir", "hq"})...)
	surface = append(surface, printed(in.Try, "sites show", []string{"sites", "show", "shop-1", "--json", "--dir", "hq"})...)
	in.Do("verify --dir hq")
	return unique(surface)
}

// Hub is the installation "hub": a headquarters with the built-in hub and a webhook, and the
// site shop-1 in the same folder. NAME.token is the join token of a site, and shop-1.next.token
// is an unused one that overlaps with shop-1.token.
type Hub struct {
	Installation
	Receiver *Receiver
	address  string
}

// NewHub starts the receiver, and chooses a free port for the hub.
func NewHub(in Installation) Hub {
	return Hub{in, NewReceiver(in.T, nil), testkit.FreeAddress(in.T)}
}

// URL returns the address at which sites reach the hub.
func (h Hub) URL() string { return "wss://" + h.address }

// StartHeadquarters starts headquarters, and waits until its hub accepts connections.
func (h Hub) StartHeadquarters() *Service {
	s := h.Start("run --dir hq --collect --http 127.0.0.1:0 --hub " + h.address + " --webhook " + h.Receiver.URL + "/webhook")
	h.Until("the hub listens", func() bool {
		conn, err := net.Dial("tcp", h.address)
		return err == nil && conn.Close() == nil
	})
	return s
}

// Resume starts headquarters, and the site with its old token. It commits one more row, and
// waits until headquarters has delivered it. It returns lines that describe the output of both.
func (h Hub) Resume() (surface []string) {
	hq := h.StartHeadquarters()
	// The port in the token may belong to another program by now.
	site := h.Start("run --db app.db --join file:shop-1.token --http 127.0.0.1:0 --upstream " + h.URL())
	h.Emit("OrderPlaced", "sale-5")
	h.Until("headquarters has caught up", h.Receiver.Has("webhook", "sale-5"))
	for _, line := range metrics(string(site.Request("GET /metrics", "", "").Body)) {
		surface = append(surface, "site: "+line)
	}
	site.Stop()
	h.Do("verify --dir app.db")
	return append(unique(surface), stopHeadquarters(h.Installation, hq)...)
}
