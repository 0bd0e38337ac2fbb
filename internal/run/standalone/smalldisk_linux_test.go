package standalone

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/platform"
	"outlog/internal/base/private"
	"outlog/internal/dev/healthtest"
	"outlog/internal/dev/testkit"
	"outlog/internal/host"
	"outlog/internal/maintenance/retention"
	"outlog/internal/run/intake"
	"outlog/node"
	"outlog/outbox"
	"outlog/store"
)

// mountSmallData mounts a disk of 48 MiB as the directory data. Its reserve file has 3 MiB,
// which is less than the write-ahead log takes between two regular checkpoints.
func mountSmallData(t *testing.T) {
	testkit.NeedsRoot(t)
	enterWorkingDir(t, nil)
	mountSmall(t, "data", "size=48m")
}

// openAsRun opens the directory data as `outlog run` does.
func openAsRun(t *testing.T, o node.Options) (*node.Node, error) {
	return openAsRunOnce(t, o, nil)
}

// openAsRunOnce is openAsRun for a process that requests its rounds of pruning.
func openAsRunOnce(t *testing.T, o node.Options, requests retention.RoundRequests) (*node.Node, error) {
	o.Dir = "data"
	o.NoBroker = true
	o.Engine.Sidecar = &host.Sidecar{Log: private.SidecarLog{PageBytes: 1024}, CheckImports: intake.Check, PruneRequests: requests}
	return node.Open(t.Context(), o)
}

// appendRandomSize appends a small event, a large one or one of about the largest size.
func appendRandomSize(t *testing.T, n *node.Node, random *rand.Rand) error {
	sizes := []int{100, 100_000, outbox.MaxEventBytes - 100}
	event := outbox.Event{AggregateType: "scan", AggregateID: fmt.Sprint(random.IntN(9)), Type: "Scanned", ContentType: "text/plain",
		Payload: []byte(strings.Repeat("x", sizes[random.IntN(len(sizes))]))}
	return n.Update(t.Context(), func(tx *store.Tx) error {
		_, err := n.Append(t.Context(), tx, event)
		return err
	})
}

func freeInData(t *testing.T) int64 {
	disk, err := platform.SpaceOf("data")
	require.NoError(t, err)
	return disk.Free
}

// writeLargeLog leaves a log that takes more than half of the disk, and its reserve file.
func writeLargeLog(t *testing.T) {
	random := rand.New(rand.NewPCG(testkit.Seed(t), 0))
	n, err := openAsRun(t, node.Options{})
	require.NoError(t, err)
	require.NoError(t, platform.EnsureReserve("data/outlog.db"))
	for freeInData(t) > 16<<20 {
		require.NoError(t, appendRandomSize(t, n, random))
	}
	require.NoError(t, n.Close())
}

func TestRunLeavesSpaceForTheApplication(t *testing.T) {
	testkit.OnlyWhole(t)
	for _, maxDisk := range []int64{0, 10 << 30} {
		t.Run(fmt.Sprint("max_disk ", maxDisk), func(t *testing.T) {
			mountSmallData(t)
			synctest.Test(t, func(t *testing.T) {
				random := rand.New(rand.NewPCG(testkit.Seed(t), 0))
				require.NoError(t, os.WriteFile("data/other", make([]byte, 20<<20), 0o600))
				n, err := openAsRun(t, node.Options{MaxDisk: maxDisk})
				require.NoError(t, err)
				defer n.Close()

				for err == nil {
					time.Sleep(20 * time.Millisecond)
					err = appendRandomSize(t, n, random)
					require.Greater(t, freeInData(t), int64(1<<20))
				}
				require.ErrorIs(t, err, node.ErrDiskBudget)
				require.Less(t, freeInData(t), int64(10<<20), "most of the disk can be used")
				health := fmt.Sprintf("%#v", healthtest.Reasons(t, n))
				require.Contains(t, health, "outlog keeps 3 MiB free")
				require.NotContains(t, health, "raise max_disk")

				require.NoError(t, os.Remove("data/other"))
				time.Sleep(time.Second)
				require.NoError(t, appendRandomSize(t, n, random))
			})
		})
	}
}

func TestPruningNeedsOnlyTheReserve(t *testing.T) {
	testkit.OnlyWhole(t)
	runRetention := func(t *testing.T, afterStart func()) {
		requests := make(retention.RoundRequests)
		n, err := openAsRunOnce(t, node.Options{RetentionBytes: 2 << 20}, requests)
		require.NoError(t, err)
		defer n.Close()
		afterStart()

		ctx, stop := context.WithCancel(t.Context())
		done := make(chan error)
		go func() {
			err := n.Run(ctx)
			stop()
			done <- err
		}()
		requests.RunRound(ctx)
		stop()
		require.NoError(t, <-done)
	}

	for name, fillAndPrune := range map[string]func(*testing.T){
		"command": func(t *testing.T) {
			fillDisk(t, "data/filler")
			c := call(t, t.Context(), "prune --max-bytes 2MiB --dir data")
			require.Zero(t, c.status, c.stderr)
		},
		"full before the start": func(t *testing.T) {
			fillDisk(t, "data/filler")
			runRetention(t, func() {})
		},
		"full after the start": func(t *testing.T) {
			runRetention(t, func() { fillDisk(t, "data/filler") })
		},
	} {
		t.Run(name, func(t *testing.T) {
			mountSmallData(t)
			writeLargeLog(t)
			fillAndPrune(t)
			require.Greater(t, freeInData(t), int64(16<<20))
		})
	}
}

func TestUpgradeChecksSpaceForItsCopy(t *testing.T) {
	testkit.OnlyWhole(t)
	mountSmallData(t)
	writeLargeLog(t)
	newer := node.Options{Migrations: []store.Migrations{intake.Migrations}}
	const refusal = `first copies \S+ \([\d.]+ MiB\) and leaves [\d.]+ MiB to the application, so it needs [\d.]+ MiB of free space, but the disk has [\d.]+ MiB`

	_, err := openAsRun(t, newer)
	require.True(t, store.IsFull(err), "%v", err)
	require.Regexp(t, refusal, err.Error())
	c := call(t, t.Context(), "check --file shop.yaml --dir=data")
	require.NotZero(t, c.status)
	require.Regexp(t, refusal, c.stderr)

	require.Zero(t, call(t, t.Context(), "prune --max-bytes 2MiB --dir data").status)
	n, err := openAsRun(t, newer)
	require.NoError(t, err)
	require.NoError(t, n.Close())
	copies, err := filepath.Glob("data/outlog.db.before-migration-*")
	require.NoError(t, err)
	require.Len(t, copies, 1)
	require.Contains(t, call(t, t.Context(), "doctor --dir data").stdout, "iB in "+filepath.Base(copies[0]))
}

func TestNodeWithRetentionHasItsReserveFromTheStart(t *testing.T) {
	mountSmallData(t)
	n, err := openAsRun(t, node.Options{Retention: time.Hour})
	require.NoError(t, err)

	require.NoError(t, n.Start(t.Context()))
	require.NoError(t, n.Close())

	require.FileExists(t, "data/outlog.db.reserve")
}

func TestStatusOfAStoppedLogReportsAFullDisk(t *testing.T) {
	mountSmallData(t)
	writeLargeLog(t)
	reader, err := store.OpenReader(t.Context(), "data/outlog.db") // It keeps the -shm file, as a kill does.
	require.NoError(t, err)
	defer reader.Close()
	fillDisk(t, "data/filler")

	c := call(t, t.Context(), "status --dir data")

	require.Contains(t, c.stdout, "are free, so the next writes will fail", c.stderr)
}

func TestRefusedBackupLeavesNoDirectory(t *testing.T) {
	mountSmallData(t)
	writeLargeLog(t)

	c := call(t, t.Context(), "backup data/copy --dir data")

	require.Contains(t, c.stderr, "the backup needs")
	require.NoDirExists(t, "data/copy")
}
