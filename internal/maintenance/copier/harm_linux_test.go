package copier

import (
	"os"
	"runtime"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/platform"
	"outlog/internal/dev/testkit"
	"outlog/internal/maintenance/replica"
)

func TestOutageEndsTheCopies(t *testing.T) {
	t.Parallel()
	beginOutage := func(t *testing.T, age time.Duration) (m *machine, repair func()) {
		m = newMachine(t).start()
		m.confirm()
		repair = m.cutOff()
		require.Error(t, m.upload())
		m.appFile().awaitedSince.Store(new(time.Now().Add(-age)))
		return m, repair
	}

	t.Run("after 30 seconds, also across restarts", func(t *testing.T) {
		m, repair := beginOutage(t, maxBacklogAge)
		before := len(m.localCopies(appName))

		for range 3 {
			m.copyApp(10)
			m.copyApp(10)
			m.stop()
			require.Error(t, m.start().upload())
		}

		require.Len(t, m.localCopies(appName), before+1)
		repair()
		m.confirm()
		m.requireRestorable()
	})

	t.Run("sooner if they are larger than the file", func(t *testing.T) {
		m, repair := beginOutage(t, minBacklogAge)

		for range 8 {
			execIn(t, m.app(), `REPLACE INTO rows VALUES (1000, randomblob(3000000))`)
			_, _ = m.copier.Copy(t.Context(), m.app())
		}

		size, err := platform.DiskUsage(replica.StateFolder(m.log()))
		require.NoError(t, err)
		require.Less(t, size, int64(maxKeptBytes+4<<20))
		repair()
		m.confirm()
		m.requireRestorable()
	})

	t.Run("but not during a short one", func(t *testing.T) {
		m, _ := beginOutage(t, minBacklogAge)
		followed := m.appFile().follower

		m.copyApp(10)
		m.copyApp(10)

		require.Same(t, followed, m.appFile().follower)
	})
}

// beginCheckpoint runs a checkpoint that waits for all readers. The result says whether it has given up.
func beginCheckpoint(t *testing.T, m *machine) (isBusy chan bool) {
	m.confirm()
	execIn(t, m.app(), manyRows, 10)
	job := openDatabase(t, m.app())
	_, err := job.Exec(`PRAGMA busy_timeout = 100000`)
	require.NoError(t, err)

	isBusy = make(chan bool, 1)
	go func() {
		busy := true
		_ = job.QueryRow(`PRAGMA wal_checkpoint(TRUNCATE)`).Scan(&busy, new(int), new(int))
		isBusy <- busy
	}()
	return isBusy
}

func TestWaitingCheckpointEndsTheRead(t *testing.T) {
	t.Parallel()
	m := newMachine(t).start()
	isBusy := beginCheckpoint(t, m)
	copyUntil := func(isDone func() bool) {
		for deadline := time.Now().Add(testkit.Limit); !isDone(); time.Sleep(10 * time.Millisecond) {
			require.True(t, time.Now().Before(deadline))
			_, _ = m.copier.Copy(t.Context(), m.app())
		}
	}

	m.appFile().follower.comparisonTime = time.Hour
	copyUntil(func() bool { return len(m.copier.Findings().CheckpointedFiles) > 0 })
	require.Empty(t, isBusy, "a file is followed for as long as its comparison took")

	m.appFile().follower.comparisonTime = 0
	copyUntil(func() bool { return len(isBusy) > 0 })
	require.False(t, <-isBusy)

	require.Eventually(t, func() bool { return m.upload() == nil }, testkit.Limit, 50*time.Millisecond)
	m.requireRestorable()
}

// Closing any descriptor of the -shm would release the locks of a connection that the program has opened itself.
func TestOtherConnectionKeepsItsLocks(t *testing.T) {
	t.Parallel()
	m := newMachine(t).start()
	m.confirm()
	shm, err := os.Open(m.app() + "-shm")
	require.NoError(t, err)
	defer shm.Close()
	_, err = openDatabase(t, m.app()).Exec(`BEGIN IMMEDIATE`)
	require.NoError(t, err)

	require.NoError(t, m.upload())
	require.True(t, isLocked(int(shm.Fd()), writeLock), "after a look at the locks")

	m.stop()
	runtime.GC()
	require.True(t, isLocked(int(shm.Fd()), writeLock), "after the stop")
}
