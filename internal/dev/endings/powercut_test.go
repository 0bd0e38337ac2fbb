package endings

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/platform"
	"outlog/internal/dev/testkit"
	"outlog/manage"
	"outlog/node"
)

const recordedDirVariable = "OUTLOG_TEST_BILLING_DIR"

func TestMain(m *testing.M) {
	dir := os.Getenv(recordedDirVariable)
	if dir == "" {
		m.Run()
		return
	}

	if err := runRecorded(dir); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// runRecorded is the recorded process. It ends in the middle of its work.
func runRecorded(dir string) error {
	ctx, cancel := context.WithTimeout(context.Background(), testkit.Limit)
	defer cancel()

	b := &billing{opts: node.Options{Dir: dir}, faults: rand.New(rand.NewPCG(1, 0))}
	if err := b.open(ctx); err != nil {
		return err
	}
	if err := errors.Join(platform.DisableReserve(node.DatabasePath(dir)), b.Start(ctx)); err != nil { // Each cut would copy it.
		return err
	}

	fmt.Println("started")
	for range 12 {
		if err := b.appendRandomEvents(ctx, 20); err != nil {
			return err
		}
		time.Sleep(150 * time.Millisecond)
		if _, err := manage.RetryAll(ctx, b.Node, "payments"); err != nil {
			return err
		}
	}
	return nil
}

// TestLedgerThroughPowerCuts also has kills, which are the cuts that lose nothing.
func TestLedgerThroughPowerCuts(t *testing.T) {
	if err := testkit.CanRecord(); err != nil {
		t.Skip("THE POWER CUT IS NOT TESTED: ", err)
	}
	random := rand.New(rand.NewPCG(testkit.Seed(t), 0))
	recording := record(t)

	started := slices.IndexFunc(recording.Said, func(said testkit.Said) bool { return said.Text == "started\n" })
	require.GreaterOrEqual(t, started, 0)
	firstMoment := recording.Said[started].At
	moments := make([]int, testkit.Sized(6, 40))
	for i := range moments {
		moments[i] = firstMoment + random.IntN(recording.Moments()-firstMoment)
	}
	slices.Sort(moments)

	disk := recording.Disk()
	for i, moment := range moments {
		require.NoError(t, disk.Advance(moment))
		loss := testkit.AnyLoss(random)

		t.Run(fmt.Sprintf("%d %v", moment, loss), func(t *testing.T) {
			root := t.TempDir()
			require.NoError(t, disk.Cut(root, loss, random))
			dir := filepath.Join(root, "data")
			require.NoError(t, os.RemoveAll(node.DatabasePath(dir)+"-shm"))

			// The worst cut for an ending keeps its record in the ack log, and undoes its transaction.
			if i%3 == 0 {
				keepAckLog(t, disk, dir, random)
			}

			synctest.Test(t, func(t *testing.T) {
				b := &billing{opts: node.Options{Dir: dir, Synchronous: "NORMAL"}}
				require.NoError(t, b.open(t.Context()))
				defer func() { require.NoError(t, b.Close()) }()
				b.requireConsistent(t)

				require.NoError(t, b.Start(t.Context()))
				b.requireAllPaid(t)
			})
		})
	}
}

func record(t *testing.T) *testkit.Recording {
	root, trace := testkit.RealTempDir(t), filepath.Join(t.TempDir(), "strace")
	env := []string{recordedDirVariable + "=" + filepath.Join(root, "data"), "GOMAXPROCS=2"}
	require.NoError(t, testkit.Record(trace, t.Output(), env, os.Args[0]))

	require.NoError(t, os.RemoveAll(filepath.Join(root, "data"))) // Next to its original, a copy would be paused.
	recording, err := testkit.LoadRecording(trace, root)
	require.NoError(t, err)
	return recording
}

// keepAckLog gives a data directory the ack log with all its writes.
func keepAckLog(t *testing.T, disk *testkit.Disk, dir string, random *rand.Rand) {
	complete := t.TempDir()
	require.NoError(t, disk.Cut(complete, testkit.LoseNothing, random))

	paths, err := filepath.Glob(node.DatabasePath(filepath.Join(complete, "data")) + "-tail-*")
	require.NoError(t, err)
	for _, path := range paths {
		require.NoError(t, os.Rename(path, filepath.Join(dir, filepath.Base(path))))
	}
}
