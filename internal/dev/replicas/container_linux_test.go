package replicas

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
)

// container runs examples/container without Docker. Its directory stands for the image.
type container struct {
	*machine
	volume  string
	command []string
}

func newContainer(t *testing.T, b bucket, volume string) *container {
	testkit.NeedsPrograms(t, "python3")
	c := &container{machine: newMachine(t, b), volume: volume}
	paths := strings.NewReplacer("/data/", volume+"/", "/etc/", c.dir+"/", "/app/", c.dir+"/", "3000", strconv.Itoa(testkit.FreePort(t)))
	read := func(file string) string {
		text, err := os.ReadFile("../../../examples/" + file)
		require.NoError(t, err)
		return paths.Replace(string(text))
	}

	for _, file := range []string{
		"container/app.sh", "container/outlog.yaml", "container/report.py", "python/shop.py", "python/receiver.py", "python/migration.sql",
	} {
		c.write(t, filepath.Base(file), read(file))
	}
	require.NoError(t, os.CopyFS(c.path("outlog"), os.DirFS("../../../clients/python/outlog")))

	_, command, _ := strings.Cut(read("container/Dockerfile"), "\nCMD ")
	require.NoError(t, json.Unmarshal([]byte(command), &c.command))
	return c
}

// start runs the image's command. The replica's URL has a query, as those of many buckets do.
func (c *container) start(t *testing.T) *process {
	address := c.bucket.url("")
	if !strings.Contains(address, "?") {
		address += "?region=us-east-1"
	}
	env := []string{
		"env", "PATH=" + filepath.Dir(outlogProgram) + ":" + os.Getenv("PATH"), "REPLICA_URL=" + address,
		"OUTLOG_HTTP=127.0.0.1:0", "WEBHOOK_SECRET=whsec_" + strings.Repeat("AAAA", 8),
	}
	return startProcess(t, c.volume, append(env, c.command...)...)
}

// awaitOrders waits until the volume has that many orders, and the log shows all as delivered.
func (c *container) awaitOrders(t *testing.T, orders int) {
	t.Helper()
	eventually(t, fmt.Sprint(orders, " orders are delivered"), func() bool {
		output, _ := c.run(outlogProgram, "deliveries", "--state", "delivered", "--json", "--dir", c.volume+"/app.db.outlog")
		return strings.Count(output, `"event_id"`) == orders
	})
}

// Each start of the example places one order. One that was delivered is in the replica, so each new volume has all
// earlier ones.
func TestContainerRecoversUnattended(t *testing.T) {
	t.Parallel()
	b := newBucket(t)
	for orders := 1; orders <= 3; orders++ {
		c := newContainer(t, b, testkit.RealTempDir(t))
		p := c.start(t)
		c.awaitOrders(t, orders)
		require.False(t, p.hasExited())
		p.kill()
	}
}

func TestContainerRefusesALogWithoutItsApplicationFile(t *testing.T) {
	t.Parallel()
	b := newBucket(t)
	first := newContainer(t, b, testkit.RealTempDir(t))
	p := first.start(t)
	first.awaitOrders(t, 1)

	second := newContainer(t, b, testkit.RealTempDir(t))
	require.NoError(t, os.WriteFile(filepath.Join(second.volume, appFile), nil, 0o600))
	testkit.Receive(t, second.start(t).exited)
	require.NoFileExists(t, filepath.Join(second.volume, logFile))

	p.stop(t)
	first.start(t)
	first.awaitOrders(t, 2)
}

func TestContainersOverlapOnOneVolume(t *testing.T) {
	t.Parallel()
	b, volume := newBucket(t), testkit.RealTempDir(t)
	old, next := newContainer(t, b, volume), newContainer(t, b, volume)
	oldProcess := old.start(t)
	old.awaitOrders(t, 1)

	nextProcess := next.start(t)
	old.awaitOrders(t, 2)
	oldProcess.stop(t)
	next.mustRun(t, "sh", "-c", `cd "$0" && python3 "$1" 1`, volume, next.path("shop.py"))

	next.awaitOrders(t, 3)
	nextProcess.stop(t)
}
