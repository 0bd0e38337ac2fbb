package litestream

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
)

// container runs examples/container without Docker. Its directory stands for the image.
type container struct {
	*machine
	volume string
}

func newContainer(t *testing.T, volume string) *container {
	testkit.NeedsPrograms(t, "python3", "flock")
	c := &container{machine: &machine{dir: testkit.RealTempDir(t)}, volume: volume}
	paths := strings.NewReplacer(
		"/data/", volume+"/", "/etc/", c.dir+"/", "/app/", c.dir+"/",
		"/tmp/litestream.sock", testkit.SocketPath(t), "3000", strconv.Itoa(testkit.FreePort(t)))

	for _, file := range []string{
		"container/start.sh", "container/restore.sh", "container/app.sh", "container/outlog.yaml", "container/litestream.yml",
		"python/shop.py", "python/receiver.py", "python/migration.sql",
	} {
		text, err := os.ReadFile("../../../examples/" + file)
		require.NoError(t, err)
		c.write(t, filepath.Base(file), paths.Replace(string(text)))
	}

	require.NoError(t, os.CopyFS(c.path("outlog"), os.DirFS("../../../clients/python/outlog")))
	return c
}

// start runs a command with the image's environment. The replica's URL has a query, as those of many buckets do.
func (c *container) start(t *testing.T, b bucket, command ...string) *process {
	path := filepath.Dir(outlogProgram) + ":" + filepath.Dir(litestreamProgram) + ":" + os.Getenv("PATH")
	env := []string{
		"env", "PATH=" + path, "REPLICA_URL=" + b.url(appFile) + "?region=us-east-1", "OUTLOG_HTTP=127.0.0.1:0",
		"WEBHOOK_SECRET=whsec_" + strings.Repeat("AAAA", 8),
	}
	return startProcess(t, c.volume, append(env, command...)...)
}

// awaitOrders waits until the volume has that many orders, and the log shows all as delivered.
func (c *container) awaitOrders(t *testing.T, orders int) {
	t.Helper()
	eventually(t, fmt.Sprint(orders, " orders are delivered"), func() bool {
		output, _ := c.run(outlogProgram, "deliveries", "--state", "delivered", "--json", "--dir", c.volume+"/app.db.outlog")
		return strings.Count(output, `"event_id"`) == orders
	})
}

// overtakeUploads leaves a replica as a machine does that dies after a snapshot, but before the uploads that lead to it.
func (c *container) overtakeUploads(t *testing.T, file, url string) {
	t.Helper()
	uploads := filepath.Join(strings.TrimPrefix(url, "file://"), "ltx", "0", "*.ltx")
	arrived, err := filepath.Glob(uploads)
	require.NoError(t, err)
	require.NotEmpty(t, arrived)

	const lostUploads = 6
	path := filepath.Join(c.volume, file)
	db := openDatabase(t, path)
	for range lostUploads {
		_, err := db.Exec(`INSERT INTO _litestream_seq VALUES (1, 1) ON CONFLICT DO UPDATE SET seq = seq + 1`)
		require.NoError(t, err)
		c.mustRun(t, litestreamProgram, "replicate", "-once", "-force-snapshot", path, url)
	}

	all, err := filepath.Glob(uploads)
	require.NoError(t, err)
	require.GreaterOrEqual(t, len(all), len(arrived)+lostUploads)
	for _, lost := range all[len(arrived):] {
		require.NoError(t, os.Remove(lost))
	}
}

// Each start of the example places one order.
func TestContainerRecoversUnattended(t *testing.T) {
	t.Parallel()
	b := newBucket(t)

	// This container replicates only the application's file, which the example must take over.
	plain := newContainer(t, testkit.RealTempDir(t))
	plain.write(t, "plain.yaml", "database: "+plain.volume+"/app.db\ndeliver: { crm: { command: [\"true\"] } }")
	p := plain.start(t, b, "litestream", "replicate", "-exec",
		fmt.Sprintf("outlog run --file %s --from beginning -- sh %s", plain.path("plain.yaml"), plain.path("app.sh")),
		plain.volume+"/app.db", b.url(appFile))
	plain.awaitOrders(t, 1)
	eventually(t, "the file has a replica", func() bool {
		_, err := plain.run(litestreamProgram, "restore", "-o", "copy.db", b.url(appFile))
		return err == nil
	})
	p.stop(t)
	plain.overtakeUploads(t, appFile, b.url(appFile))

	// An order that was delivered is in the replicas, so each new volume has all earlier ones.
	for orders := 2; orders <= 3; orders++ {
		c := newContainer(t, testkit.RealTempDir(t))
		p := c.start(t, b, "sh", c.path("start.sh"))
		c.awaitOrders(t, orders)
		require.False(t, p.hasExited())
		p.kill()
	}
}

// Litestream alone would reuse the numbers that the snapshot covers, and a later restore would skip those uploads.
func TestContainerContinuesAfterASnapshotOvertookTheUploads(t *testing.T) {
	t.Parallel()
	b := newBucket(t)
	replicas := []struct{ file, url, table string }{
		{file: appFile, url: b.url(appFile), table: "orders"},
		{file: logFile, url: b.url(appFile) + "-outlog", table: "outbox"},
	}
	placeOrder := func(number int) *container {
		c := newContainer(t, testkit.RealTempDir(t))
		p := c.start(t, b, "sh", c.path("start.sh"))
		c.awaitOrders(t, number)
		p.stop(t)
		return c
	}

	first := placeOrder(1)
	for _, replica := range replicas {
		first.overtakeUploads(t, replica.file, replica.url)
	}
	second := placeOrder(2)

	for _, replica := range replicas {
		restored := filepath.Join(t.TempDir(), "copy.db")
		second.mustRun(t, litestreamProgram, "restore", "-integrity-check", "full", "-o", restored, replica.url)
		require.Equal(t, 2, count(t, openDatabase(t, restored), replica.table), replica.file)
	}
}

func TestContainerSetsAsideTheWALOfADeletedFile(t *testing.T) {
	t.Parallel()
	b, c := newBucket(t), newContainer(t, testkit.RealTempDir(t))
	p := c.start(t, b, "sh", c.path("start.sh"))
	c.awaitOrders(t, 1)
	p.stop(t)
	app := filepath.Join(c.volume, appFile)
	c.mustRun(t, "python3", "-c", `import os, sqlite3, sys
db = sqlite3.connect(sys.argv[1])
db.executescript("DELETE FROM orders")
os._exit(0)`, app)
	require.NoError(t, os.Remove(app))

	p = c.start(t, b, "sh", c.path("start.sh"))
	c.awaitOrders(t, 2)
	p.stop(t)

	require.Equal(t, 2, count(t, openDatabase(t, app), "orders"))
	setAside, err := filepath.Glob(app + "-wal.before-restore-*")
	require.NoError(t, err)
	require.Len(t, setAside, 1)
}

func TestContainerRefusesALogWithoutItsApplicationFile(t *testing.T) {
	t.Parallel()
	b, first := newBucket(t), newContainer(t, testkit.RealTempDir(t))
	p := first.start(t, b, "sh", first.path("start.sh"))
	first.awaitOrders(t, 1)
	p.stop(t)
	requireRefusal := func(c *container) {
		testkit.Receive(t, c.start(t, b, "sh", c.path("start.sh")).exited)
		require.NoFileExists(t, filepath.Join(c.volume, logFile))
	}

	withNewFile := newContainer(t, testkit.RealTempDir(t))
	require.NoError(t, os.WriteFile(filepath.Join(withNewFile.volume, appFile), nil, 0o600))
	requireRefusal(withNewFile)

	require.NoError(t, os.RemoveAll(strings.TrimPrefix(b.url(appFile), "file://")))
	requireRefusal(newContainer(t, testkit.RealTempDir(t)))
}

func TestOverlappingContainersTakeTurns(t *testing.T) {
	t.Parallel()
	b, volume := newBucket(t), testkit.RealTempDir(t)
	old, next := newContainer(t, volume), newContainer(t, volume)
	oldProcess := old.start(t, b, "sh", old.path("start.sh"))
	old.awaitOrders(t, 1)

	var lock syscall.Stat_t
	require.NoError(t, syscall.Stat(volume+"/litestream.lock", &lock))
	waiter := regexp.MustCompile(fmt.Sprintf(`-> FLOCK .*:%d `, lock.Ino))

	nextProcess := next.start(t, b, "sh", next.path("start.sh"))
	eventually(t, "the new container waits for the lock", func() bool {
		locks, err := os.ReadFile("/proc/locks")
		require.NoError(t, err)
		return waiter.Match(locks)
	})

	oldProcess.stop(t)
	next.awaitOrders(t, 2)
	nextProcess.stop(t)
}
