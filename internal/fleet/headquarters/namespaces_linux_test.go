package headquarters_test

import (
	"crypto/rand"
	"database/sql"
	"encoding/base64"
	"encoding/json"
	"flag"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/internal/fleet/headquarters"
)

var binary = flag.String("outlog", "", "absolute path of an outlog binary to run in network namespaces; needs root, ip, tc, nginx and tinyproxy")

// machine is a network namespace with a working directory.
type machine struct {
	t         *testing.T
	name, dir string
}

func newMachine(t *testing.T, name string) *machine {
	m := &machine{t, fmt.Sprintf("outlog-%d-%s", os.Getpid(), name), t.TempDir()}
	require.NoError(t, exec.Command("ip", "netns", "add", m.name).Run())
	t.Cleanup(func() { _ = exec.Command("ip", "netns", "delete", m.name).Run() })
	m.run("ip link set lo up")
	return m
}

func (m *machine) command(format string, args ...any) *exec.Cmd {
	line := strings.Fields(fmt.Sprintf(format, args...))
	for i := range line {
		if line[i] == "outlog" {
			line[i] = *binary
		}
	}
	cmd := exec.Command("ip", append([]string{"netns", "exec", m.name}, line...)...)
	cmd.Dir, cmd.Env = m.dir, []string{"PATH=" + os.Getenv("PATH")} // no proxy of this machine
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return cmd
}

func (m *machine) run(format string, args ...any) string {
	m.t.Helper()
	cmd := m.command(format, args...)
	cmd.Stderr = m.t.Output()
	out, err := cmd.Output()
	require.NoError(m.t, err, cmd.Args)
	return string(out)
}

// start runs a program until the test ends.
func (m *machine) start(format string, args ...any) *os.Process {
	cmd := m.command(format, args...)
	cmd.Stderr = m.t.Output()
	require.NoError(m.t, cmd.Start())
	m.t.Cleanup(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() })
	return cmd.Process
}

func (m *machine) write(name, text string) {
	require.NoError(m.t, os.WriteFile(filepath.Join(m.dir, name), []byte(text), 0o600))
}

// remoteSite is a site on a machine of its own, with the application's database.
type remoteSite struct {
	*machine
	site, hq string // hq is the data directory of its headquarters
	centre   *machine
	app      *sql.DB
	process  *os.Process // of the site
}

// newRemoteSite links a new machine to centre as 10.77.n.2, and makes its token.
func newRemoteSite(t *testing.T, centre *machine, n int, site, hq, url string) *remoteSite {
	r := &remoteSite{machine: newMachine(t, site), site: site, hq: hq, centre: &machine{t, centre.name, centre.dir}}
	r.run("ip link add eth0 type veth peer name %s netns %s", site, centre.name)
	r.run("ip address add 10.77.%d.2/24 dev eth0", n)
	r.run("ip link set eth0 up")
	r.centre.run("ip address add 10.77.%d.1/24 dev %s", n, site)
	r.centre.run("ip link set %s up", site)
	r.write("token", r.centre.run("outlog sites add %s --dir %s --url %s", site, hq, url))
	var err error
	r.app, err = sql.Open("sqlite", filepath.Join(r.dir, "app.db")+"?_pragma=busy_timeout(30000)&_pragma=journal_mode(wal)")
	require.NoError(t, err)
	t.Cleanup(func() { _ = r.app.Close() })
	_, err = r.app.Exec(r.run("outlog init app.db"))
	require.NoError(t, err)
	return r
}

func (r *remoteSite) join(environment string) {
	r.process = r.start("env %s outlog run --db app.db --join file:token", environment)
}

// sell commits a row with this many characters of base64 in its payload.
func (r *remoteSite) sell(size int) {
	noise := make([]byte, size*3/4)
	_, _ = rand.Read(noise)
	_, err := r.app.Exec(`INSERT INTO outbox (aggregate_type, aggregate_id, type, payload) VALUES ('order', '1', 'Sold', ?)`, `"`+base64.StdEncoding.EncodeToString(noise)+`"`)
	require.NoError(r.t, err)
}

// awaitListed waits until `outlog sites` shows a state and a number of events, and returns how long that took.
func (r *remoteSite) awaitListed(state string, events int64) time.Duration {
	r.t.Helper()
	begun := time.Now()
	require.EventuallyWithT(r.t, func(c *assert.CollectT) {
		var s headquarters.Site
		out, _ := r.centre.command("outlog sites show %s --json --dir %s", r.site, r.hq).Output()
		assert.NoError(c, json.Unmarshal(out, &s))
		assert.Equal(c, []any{state, events}, []any{s.State, s.Events})
	}, 2*waitLimit, time.Second)
	return time.Since(begun).Round(time.Second)
}

// TestInNamespaces runs the binary with real links, each between two network namespaces.
func TestInNamespaces(t *testing.T) {
	if *binary == "" {
		testkit.RunsElsewhere(t, "-outlog PATH runs it")
	}
	centre := newMachine(t, "hq")
	centre.start("outlog run --dir hq --collect --hub :8443 --http 127.0.0.1:0")
	centre.start("outlog run --dir behind --collect --hub ws://127.0.0.1:8080 --http 127.0.0.1:0")
	for _, port := range []string{"8443", "8080"} {
		eventually(t, "the hub listens", func() bool { return centre.run("ss -Hltn sport = :%s", port) != "" })
	}
	scenario := func(site string, n int, hq, url string, steps func(*testing.T, *remoteSite)) {
		t.Run(site, func(t *testing.T) {
			t.Parallel()
			r := newRemoteSite(t, centre, n, site, hq, url)
			r.sell(100)
			steps(t, r)
		})
	}

	scenario("slow", 1, "hq", "wss://10.77.1.1:8443", func(t *testing.T, r *remoteSite) {
		r.run("tc qdisc add dev eth0 root tbf rate 64kbit burst 4k latency 1s")
		r.join("")
		r.awaitListed(headquarters.Current, 1)
		r.sell(700 << 10)
		r.awaitListed(headquarters.Behind, 1)
		t.Log("700 KiB crossed 64 kbit/s in", r.awaitListed(headquarters.Current, 2))
	})
	scenario("hole", 2, "hq", "wss://10.77.2.1:8443", func(t *testing.T, r *remoteSite) {
		r.join("")
		r.awaitListed(headquarters.Current, 1)
		// The site gets a new address, and all that it sends from the old one vanishes.
		r.centre.run("ip route add blackhole 10.77.2.2/32")
		r.run("ip address add 10.77.2.3/24 dev eth0")
		r.run("ip route add 10.77.2.1/32 dev eth0 src 10.77.2.3")
		r.sell(100)
		require.Less(t, r.awaitListed(headquarters.Current, 2), testkit.Limit, "TCP alone would retry for a quarter of an hour")
	})
	scenario("nginx", 3, "behind", "wss://10.77.3.1/hub/", func(t *testing.T, r *remoteSite) {
		example, err := filepath.Abs("../../../examples/fleet/nginx.conf")
		require.NoError(t, err)
		writeCertificates(t, centre.dir, net.IPv4(10, 77, 3, 1))
		r.centre.write("nginx.conf", fmt.Sprintf("daemon off; master_process off; pid nginx.pid; events {} http { access_log off; include %s; }", example))
		r.centre.start("nginx -e stderr -p %s -c nginx.conf", centre.dir)
		r.join("SSL_CERT_FILE=" + filepath.Join(centre.dir, "ca.pem"))
		r.awaitListed(headquarters.Current, 1)
		connection := r.run("ss -Htn state established")
		r.sell(300 << 10)
		r.awaitListed(headquarters.Current, 2)
		time.Sleep(70 * time.Second) // nginx closes a connection that is idle for 60 s
		require.Equal(t, strings.Fields(connection)[2:], strings.Fields(r.run("ss -Htn state established"))[2:])
	})
	scenario("proxy", 4, "hq", "wss://10.78.0.1:8443", func(t *testing.T, r *remoteSite) {
		r.centre.run("ip address add 10.78.0.1/32 dev lo") // the site has no route to it
		r.centre.write("proxy.conf", "Port 3128\nBasicAuth shop sesame\nLogLevel Error\n")
		r.centre.start("tinyproxy -d -c proxy.conf")
		r.join("HTTPS_PROXY=http://shop:sesame@10.77.4.1:3128")
		r.awaitListed(headquarters.Current, 1)
	})
	scenario("renewed", 6, "hq", "wss://10.77.6.1:8444", func(t *testing.T, r *remoteSite) {
		r.join("")
		eventually(t, "the site says that its port is wrong", func() bool {
			time.Sleep(time.Second)
			out, _ := r.command("outlog doctor --dir app.db.outlog").CombinedOutput()
			return strings.Contains(string(out), "not connected yet") && strings.Contains(string(out), "connection refused")
		})
		r.write("token", r.centre.run("outlog sites add renewed --dir hq --overlap --url wss://10.77.6.1:8443"))
		require.NoError(t, r.process.Signal(syscall.SIGHUP))
		r.awaitListed(headquarters.Current, 1)
		token := r.centre.run("outlog sites add renewed --dir hq --replace")
		r.sell(100)
		r.awaitListed(headquarters.Rejected, 1)
		r.write("token", token)
		r.awaitListed(headquarters.Current, 2)
	})
	scenario("revoked", 5, "hq", "wss://10.77.5.1:8443", func(t *testing.T, r *remoteSite) {
		r.join("")
		r.awaitListed(headquarters.Current, 1)
		r.centre.run("outlog sites revoke revoked --dir hq")
		eventually(t, "the idle site is disconnected", func() bool { return r.run("ss -Htn state established dport = :8443") == "" })
		r.sell(100)
		eventually(t, "the site says why", func() bool {
			time.Sleep(2 * time.Second)
			out, _ := r.command("outlog status --dir app.db.outlog").CombinedOutput()
			return strings.Contains(string(out), "revoked or replaced this token")
		})
		r.awaitListed(headquarters.Revoked, 1)
	})
}
