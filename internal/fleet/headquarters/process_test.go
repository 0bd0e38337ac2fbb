package headquarters_test

import (
	"bufio"
	"fmt"
	"io"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/stretchr/testify/require"

	"outlog/broker"
	"outlog/internal/dev/testkit"
	"outlog/internal/fleet/headquarters"
	"outlog/node"
)

// startCluster starts three NATS servers that know each other, with these changes to the options
// of each.
func startCluster(t *testing.T, changes ...func(*server.Options)) (hubs []*hub, all broker.NATS) {
	first := testkit.FreePort(t)
	var urls []string
	for i, port := range []int{first, server.RANDOM_PORT, server.RANDOM_PORT} {
		o := server.Options{ServerName: fmt.Sprint("hub-", i), Cluster: server.ClusterOpts{Name: "hub", Host: "127.0.0.1", Port: port},
			Routes: []*url.URL{{Scheme: "nats", Host: fmt.Sprint("127.0.0.1:", first)}}}
		for _, change := range changes {
			change(&o)
		}
		h := newHub(t, o)
		hubs, urls = append(hubs, h), append(urls, h.nats().URL)
	}
	return hubs, broker.NATS{URL: strings.Join(urls, ",")}
}

// startTestProcess runs one of the tests below in a process of its own, and returns when that says
// that it is at work. kill is kill -9.
func startTestProcess(t *testing.T, test, dir string, n broker.NATS) (kill func()) {
	t.Helper()
	cmd := exec.Command(os.Args[0], "-test.run=^"+test+"$")
	cmd.Env = append(os.Environ(), "OUTLOG_TEST_DIR="+dir, "OUTLOG_TEST_URL="+n.URL, "OUTLOG_TEST_HUB="+n.Listen)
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
		testkit.RunsElsewhere(t, "runs in a process of its own")
	}
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		os.Exit(1)
	}()
	return dir, broker.NATS{URL: os.Getenv("OUTLOG_TEST_URL"), Listen: os.Getenv("OUTLOG_TEST_HUB")}
}

func TestHeadquartersProcess(t *testing.T) {
	dir, n := inProcess(t)
	startCollector(t, dir, n, headquarters.Options{})
	fmt.Println("at work")
	select {}
}

func TestShopProcess(t *testing.T) {
	dir, n := inProcess(t)
	s := openShop(t, "shop-0", n, node.Options{Dir: dir})
	s.sell(5)
	fmt.Println("at work")
	for range 1000 {
		s.sell(1)
		time.Sleep(time.Millisecond)
	}
	select {}
}

// TestHubProcess runs a NATS server with the file hub.conf of its directory.
func TestHubProcess(t *testing.T) {
	dir, _ := inProcess(t)
	o, err := server.ProcessConfigFile(filepath.Join(dir, "hub.conf"))
	require.NoError(t, err)
	(&hub{t: t, options: *o}).start()
	fmt.Println("at work")
	select {}
}

// hubProcess starts a NATS server in a process of its own, with more lines of configuration.
func hubProcess(t *testing.T, config string) (address string, kill func()) {
	dir, address := t.TempDir(), testkit.FreeAddress(t)
	require.NoError(t, os.WriteFile(filepath.Join(dir, "hub.conf"), fmt.Appendf(nil, "listen: %q\n%s\n", address, config), 0o600))
	return address, startTestProcess(t, "TestHubProcess", dir, broker.NATS{})
}
