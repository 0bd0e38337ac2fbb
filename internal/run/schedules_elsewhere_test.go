//go:build unix

package run

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	_ "outlog/replica" // It links the copier.
)

func TestHeldRunWaitsForTheReplica(t *testing.T) {
	f := newJobFixture(t)
	disk := filepath.Join(testkit.RealTempDir(t), "disk")
	require.NoError(t, os.MkdirAll(filepath.Join(disk, "shop"), 0o700))
	f.start("replica: file://" + disk + "/shop\n" + hourlyJob)
	f.nextHour()
	f.requireLatestRun(f.job)
	f.settle()

	require.NoError(t, os.Rename(disk, disk+".away"))
	require.NoError(t, os.WriteFile(disk, nil, 0o600))
	for range 3 {
		f.nextHour()
		time.Sleep(200 * time.Millisecond) // A run that is not held would arrive meanwhile.
	}

	require.Empty(t, f.job.got)
	require.Equal(t, 2, f.count(`SELECT count(*) FROM outbox`), "no further runs pile up")

	require.NoError(t, os.Remove(disk))
	require.NoError(t, os.Rename(disk+".away", disk))
	testkit.Receive(t, f.job.got) // the held run
	f.requireLatestRun(f.job)
}

func TestRunOfASiteReachesOnlyATargetThatNamesIt(t *testing.T) {
	f := newJobFixture(t)
	hub := startHub(t)
	launch(t, newApp(t).config(fmt.Sprintf(`collect: { url: %q }
deliver:
  reports: { webhook: %q, types: report }
  all: { webhook: %q }
`, hub, f.job.url, f.other.url)))
	f.start(fmt.Sprintf("upstream: { site: shop-1, url: %q }\nschedules:\n  report: { cron: '@hourly' }\n", hub))

	f.nextHour()
	run := f.requireLatestRun(f.job)
	f.emit("1", "OrderPlaced", "1")

	require.Equal(t, "shop-1/report", run.AggregateID)
	require.NotContains(t, run.Headers, "outlog_reply")
	require.Equal(t, []string{"1"}, f.other.next(t, 1))
	require.Empty(t, f.other.got)
}
