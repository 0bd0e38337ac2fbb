package headquarters_test

import (
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/broker"
	"outlog/internal/headquarters"
)

var simulated = flag.Int("sites", 0, "measure headquarters with so many sites")

// TestCapacity measures headquarters, in a process of its own, with simulated sites: the
// table in docs/fleet.md.
func TestCapacity(t *testing.T) {
	sites := *simulated
	if sites == 0 {
		t.Skip("-sites 300 measures")
	}
	const events = 100_000
	size := min(100, events/sites)
	batches := events / sites / size
	address, _ := hubProcess(t, "") // of its own, because each connection takes a file descriptor at both ends
	dir, hub := t.TempDir(), broker.NATS{URL: "nats://" + address}
	process(t, "TestHeadquartersProcess", dir, hub)
	lines := make([]*broker.Line, sites)
	each := func(do func(site int)) time.Duration {
		begun := time.Now()
		var wg sync.WaitGroup
		free := make(chan struct{}, 256)
		for i := range lines {
			free <- struct{}{}
			wg.Go(func() {
				do(i)
				<-free
			})
		}
		wg.Wait()
		return time.Since(begun)
	}
	var mu sync.Mutex
	ask := func(batches, size int) (bytes int, took time.Duration) {
		took = each(func(i int) {
			n, err := headquarters.Simulate(t.Context(), lines[i], fmt.Sprint("shop-", i), batches, size)
			mu.Lock()
			defer mu.Unlock()
			bytes += n
			if err != nil {
				t.Error(err)
			}
		})
		t.Logf("%d questions of %d events from each site: %v", batches, size, took)
		return bytes, took
	}
	for i := range lines {
		var err error
		lines[i], err = broker.NewLine(broker.NATS{URL: hub.URL, Name: fmt.Sprint("shop-", i)}, "site", nil)
		require.NoError(t, err)
		t.Cleanup(lines[i].Close)
	}
	connecting, _ := ask(0, 0)
	require.Positive(t, connecting)
	sent, took := ask(batches, size)
	idle, idleTook := ask(0, 0)
	total := sites * batches * size
	info, err := os.Stat(filepath.Join(dir, "outlog.db"))
	require.NoError(t, err)
	rss, err := exec.Command("sh", "-c", "ps -o rss=,args= --ppid "+fmt.Sprint(os.Getpid())+" | awk '/Headquarters/ { print $1 }'").Output()
	require.NoError(t, err)
	fmt.Printf("sites %d: %d events, %.0f a second, %d bytes each on the wire, %d in the database; headquarters %s KiB; idle question %d bytes, %.0f a second\n",
		sites, total, float64(total)/took.Seconds(), sent/total, info.Size()/int64(total), strings.Join(strings.Fields(string(rss)), " "), idle/sites, float64(sites)/idleTook.Seconds())
}
