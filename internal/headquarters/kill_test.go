package headquarters_test

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/url"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/stretchr/testify/require"

	"outlog/broker"
	"outlog/internal/headquarters"
	"outlog/node"
	"outlog/outbox"
)

func freePort(t *testing.T) int {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	require.NoError(t, ln.Close())
	return ln.Addr().(*net.TCPAddr).Port
}

// cluster starts three NATS servers that know each other.
func cluster(t *testing.T) (hubs []*hub, all broker.NATS) {
	return clusterOf(t, func(*server.Options) {})
}

// clusterOf is cluster with a change to the options of each server.
func clusterOf(t *testing.T, change func(*server.Options)) (hubs []*hub, all broker.NATS) {
	var routes []*url.URL
	ports := make([]int, 3)
	for i := range ports {
		ports[i] = freePort(t)
		routes = append(routes, &url.URL{Scheme: "nats", Host: fmt.Sprint("127.0.0.1:", ports[i])})
	}
	var urls []string
	for i, port := range ports {
		o := server.Options{ServerName: fmt.Sprint("hub-", i), Routes: routes, Cluster: server.ClusterOpts{Name: "hub", Host: "127.0.0.1", Port: port}}
		change(&o)
		h := newHub(t, o)
		hubs, urls = append(hubs, h), append(urls, h.nats().URL)
	}
	return hubs, broker.NATS{URL: strings.Join(urls, ",")}
}

// process runs one of the tests below in a process of its own, and returns when that says
// that it is at work. kill is kill -9.
func process(t *testing.T, test, dir string, n broker.NATS) (kill func()) {
	t.Helper()
	cmd := exec.Command(os.Args[0], "-test.run=^"+test+"$")
	cmd.Env = append(os.Environ(), "OUTLOG_TEST_DIR="+dir, "OUTLOG_TEST_URL="+n.URL)
	stdin, err := cmd.StdinPipe() // its end tells the process that this one is gone
	require.NoError(t, err)
	stdout, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	killed := false
	kill = func() {
		if !killed {
			killed = true
			_ = cmd.Process.Kill()
			_ = cmd.Wait()
			_ = stdin.Close()
		}
	}
	t.Cleanup(kill)
	for lines := bufio.NewScanner(stdout); lines.Scan(); {
		if lines.Text() == "at work" {
			return kill
		}
	}
	t.Fatal("the process ended by itself")
	return nil
}

// inProcess skips a test that only process runs, and ends it with the other process.
func inProcess(t *testing.T) (dir string, n broker.NATS) {
	dir = os.Getenv("OUTLOG_TEST_DIR")
	if dir == "" {
		t.Skip("runs in a process of its own")
	}
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		os.Exit(1)
	}()
	return dir, broker.NATS{URL: os.Getenv("OUTLOG_TEST_URL")}
}

func TestHeadquartersProcess(t *testing.T) {
	dir, n := inProcess(t)
	collect(t, dir, n, headquarters.Options{})
	fmt.Println("at work")
	select {}
}

func TestShopProcess(t *testing.T) {
	dir, n := inProcess(t)
	s := open(t, "shop-0", n, node.Options{Dir: dir})
	s.sell(5)
	fmt.Println("at work")
	for range 1000 {
		s.sell(1)
		time.Sleep(time.Millisecond)
	}
	select {}
}

// TestKilled kills headquarters, a shop and one of three servers while shops sell: in the
// end headquarters' log is the union of theirs.
func TestKilled(t *testing.T) {
	hubs, all := cluster(t)
	hq, dir := t.TempDir(), t.TempDir()
	killHeadquarters := process(t, "TestHeadquartersProcess", hq, all)
	var shops []*shop
	for _, name := range []string{"shop-1", "shop-2", "shop-3"} {
		shops = append(shops, open(t, name, all, node.Options{Dir: t.TempDir()}))
	}
	round := func() {
		t.Helper()
		before := shops[0].node.Status().Upstream.Position
		for _, s := range shops {
			s.sell(30)
		}
		eventually(t, "headquarters goes on", func() bool { return shops[0].node.Status().Upstream.Position > before })
	}
	killShop := process(t, "TestShopProcess", dir, all)
	round()
	killHeadquarters()
	killHeadquarters = process(t, "TestHeadquartersProcess", hq, all)
	round()
	killShop()
	killShop = process(t, "TestShopProcess", dir, all)
	hubs[0].stop()
	round()
	killHeadquarters()
	killShop()

	h := collect(t, hq, all, headquarters.Options{})
	logs := [][]outbox.Record{open(t, "shop-0", all, node.Options{Dir: dir}).events()}
	for _, s := range shops {
		logs = append(logs, s.events())
	}
	requireUnion(t, h, logs...)
	for _, name := range []string{"shop-0", "shop-1", "shop-2", "shop-3"} {
		require.Len(t, h.site(name).Logs, 1, "no kill looks like a copy")
	}
}
