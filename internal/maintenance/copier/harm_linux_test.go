package copier

import (
	"os"
	"regexp"
	"runtime"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/platform"
	"outlog/internal/dev/testkit"
	"outlog/internal/maintenance/replica"
)

// beginOutage returns a machine whose uploads have failed for an hour.
func beginOutage(t *testing.T) (m *machine, repair func()) {
	m = newMachine(t).start()
	m.confirm()
	repair = m.cutOff()
	m.failForAnHour()
	return m, repair
}

func (m *machine) failForAnHour() {
	require.Error(m.t, m.upload())
	m.appFile().awaitedSince.Store(new(time.Now().Add(-time.Hour)))
}

// outgrowTheFile writes until the waiting copies take too much space.
func (m *machine) outgrowTheFile() {
	for range 5 {
		execIn(m.t, m.app(), `REPLACE INTO rows VALUES (1000, randomblob(3000000))`)
		_, _ = m.copier.Copy(m.t.Context(), m.app())
	}
}

func TestOutageKeepsItsStates(t *testing.T) {
	t.Parallel()
	const span = 20 * time.Millisecond

	for _, restartsAfterwards := range []bool{false, true} {
		m, repair := beginOutage(t)
		var times []time.Time
		for i := range 6 {
			if i == 3 {
				m.stop()
				m.start().failForAnHour()
			}
			m.copyApp(1)
			time.Sleep(span)
			times = append(times, time.Now())
		}

		repair()
		m.copier.times.span = span
		m.confirm()
		if restartsAfterwards {
			m.stop()
			m.start().confirm()
			copies := m.localCopies(appName)
			removeAll(t, copies[:len(copies)-1])
			m.copier.times.span = span
		}
		uploads := m.inBucket("1/app.db/ltx/0/*")
		require.NoError(t, m.maintain())
		for _, o := range m.appFile().memory.refresh()[uploadLevel] { // as in a bucket, which lists the times of the uploads
			o.CreatedAt = time.Now().Add(-m.copier.times.compaction[1]).Truncate(time.Second)
		}
		require.NoError(t, m.maintainFromMemory())

		for _, o := range m.appFile().memory.refresh()[1] {
			require.Less(t, int(o.MaxTXID-o.MinTXID), len(uploads)-3, "the first level would delete the outage's states")
		}
		for i, at := range times {
			require.Equal(t, i+2, numberIn(t, m.download(appName, at), `SELECT count(*) FROM rows`))
		}
	}
}

func TestOutageEndsTheCopiesIfTheyOutgrowTheFile(t *testing.T) {
	t.Parallel()
	m, repair := beginOutage(t)

	m.outgrowTheFile()
	releasedBy := time.Now()
	m.stop()
	m.start().failForAnHour()
	m.outgrowTheFile()

	size, err := platform.DiskUsage(replica.StateFolder(m.log()))
	require.NoError(t, err)
	require.Less(t, size, int64(maxKeptBytes+4<<20))

	inTheGap := nextSecond(releasedBy).Add(time.Millisecond)
	time.Sleep(time.Until(inTheGap))
	repair()
	m.copier.times.span = time.Millisecond
	m.confirm()
	m.requireRestorable()

	_, err = Connect(m.setup.Address).Find(t.Context(), inTheGap)
	require.ErrorContains(t, err, "no state of app.db between")
	sides := regexp.MustCompile(`\d\S+Z`).FindAllString(err.Error(), -1)
	require.Len(t, sides, 2)
	for i, wantRows := range []int{2, 3} {
		at, err := time.Parse(time.RFC3339, sides[i])
		require.NoError(t, err)
		require.Equal(t, wantRows, numberIn(t, m.download(appName, at), `SELECT count(*) FROM rows`))
	}

	m.stop()
	m.start().confirm()
	m.download(appName, time.Now().Add(time.Hour)) // A mere lack of copies is no gap.
	for range 3 {
		m.age(m.copier.times.day)
		m.confirm()
		require.NoError(t, m.maintain())
	}
	require.Empty(t, m.inBucket("1/app.db/gaps/ltx/0/*"), "the record expires with the states around it")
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
