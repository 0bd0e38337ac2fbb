//go:build unix

package copier

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/platform"
	"outlog/internal/maintenance/replica"
)

const day = 24 * time.Hour

func TestMaintenanceGoesByAges(t *testing.T) {
	t.Parallel()
	m := newMachine(t).start()
	countAfter := func(age time.Duration, level string) int {
		m.age(age)
		m.stop()
		require.NoError(t, m.start().copier.Upload(t.Context(), m.log()))
		require.NoError(t, m.copier.Maintain(t.Context()))
		return len(m.inBucket("1/app.db/ltx/" + level + "/*"))
	}
	m.confirm()
	m.confirm()

	require.Zero(t, countAfter(0, "1"))
	require.Equal(t, 1, countAfter(30*time.Second, "1"))
	require.Equal(t, 1, countAfter(5*time.Minute, "2"))
	require.Equal(t, 1, countAfter(0, "0"), "only the last upload stays")
	require.Equal(t, 1, countAfter(time.Hour, "3"))
	require.Len(t, m.inBucket("claims/ltx/0/*"), 1)

	m.confirm()
	m.requireRestorable()
}

func TestUploadedCopiesAreDeleted(t *testing.T) {
	t.Parallel()
	m := newMachine(t).start()
	for range 5 {
		m.confirm()
	}

	m.age(2 * time.Minute)
	require.NoError(t, m.upload())

	require.Len(t, m.localCopies(appName), 1)
}

func TestReplicaOutlivesALifecycleRule(t *testing.T) {
	t.Parallel()
	m := newMachine(t).start()
	m.confirm()

	for range 5 {
		m.age(day)
		require.NoError(t, m.upload())
		require.NoError(t, m.maintain())

		for _, path := range append(m.inBucket("*/*/ltx/*/*"), m.inBucket("claims/ltx/0/*")...) {
			info, err := os.Stat(path)
			require.NoError(t, err)
			if time.Since(info.ModTime()) > 2*day {
				require.NoError(t, os.Remove(path))
			}
		}
	}

	m.requireRestorable()
	m.stop()
	m.start().confirm()
	m.requireRestorable()
	require.EqualValues(t, 1, m.generation())
}

func TestEarlierStatesStayForADay(t *testing.T) {
	t.Parallel()
	m := newMachine(t).start()
	passDay := func() {
		m.age(day)
		require.NoError(t, m.upload())
		require.NoError(t, m.maintain())
	}
	rowsAgo := func(age time.Duration) int {
		return numberIn(t, m.download(appName, time.Now().Add(-age)), `SELECT count(*) FROM rows`)
	}
	m.confirm()
	m.age(time.Hour)
	require.NoError(t, m.maintain())
	execIn(t, m.app(), `DELETE FROM rows`)
	require.NoError(t, m.upload())

	passDay()
	require.Equal(t, 1, rowsAgo(day+time.Minute))
	require.Zero(t, rowsAgo(time.Hour))

	passDay()
	require.Len(t, m.inBucket("1/app.db/ltx/*/*"), 2, "the snapshot and the last upload")
	require.Zero(t, rowsAgo(time.Hour), "the file has not changed since, although its snapshot has")
	_, err := Connect(m.setup.Address).Find(t.Context(), time.Now().Add(-2*day-time.Minute))
	require.ErrorContains(t, err, "no state that is as early")
}

func TestSnapshotDoesNotCopyDamage(t *testing.T) {
	t.Parallel()
	m := newMachine(t)
	execIn(t, m.app(), manyRows, 200)
	m.start().confirm()
	sound := pagesOf(t, m.app())

	zeroPage(t, m.app(), 20)
	m.age(day)

	require.ErrorContains(t, m.maintain(), "its disk may be damaged")
	require.ErrorContains(t, m.upload(), "is damaged")
	require.Equal(t, sound, pagesOf(t, m.download(appName, time.Time{})))
}

func TestEarlierGenerationsAreDeleted(t *testing.T) {
	t.Parallel()
	m := newMachine(t).start()
	m.confirm()
	photo := filepath.Join(m.setup.Address.Path, "1", "photo.jpg")
	require.NoError(t, os.WriteFile(photo, nil, 0o600))
	generations := func() (numbers []string) {
		for _, path := range m.inBucket("*/app.db") {
			numbers = append(numbers, filepath.Base(filepath.Dir(path)))
		}
		return numbers
	}
	moveOn := func() {
		m = m.restoreElsewhere().start()
		m.confirm()
		require.NoError(t, m.maintain())
	}

	m.restoreElsewhere() // It never starts, and leaves a gap.
	moveOn()
	require.Equal(t, []string{"1", "3"}, generations())

	moveOn()
	require.Equal(t, []string{"3", "4"}, generations())

	m.age(day)
	require.NoError(t, m.maintain())
	require.Equal(t, []string{"4"}, generations())
	require.Len(t, m.inBucket("claims/ltx/0/*"), 1)
	require.FileExists(t, photo)
}

func TestIdleReplicaIsListedHourly(t *testing.T) {
	g, times := &generation{number: 1}, timesFor(defaultCompactionInterval)
	isDue := func(idle, sinceLastRun time.Duration) bool {
		now := time.Now()
		m := maintenanceState{generation: 1, changedAt: now.Add(-idle), endedAt: now.Add(-sinceLastRun)}
		return m.isDue(g, times)
	}

	require.False(t, isDue(0, 20*time.Second))
	require.True(t, isDue(0, 30*time.Second))
	require.False(t, isDue(day, 50*time.Minute))
	require.True(t, isDue(day, time.Hour))
}

func TestLargeCopiesAreDeletedAtOnce(t *testing.T) {
	t.Parallel()
	m := newMachine(t).start()

	for range 4 {
		execIn(t, m.app(), `REPLACE INTO rows VALUES (1000, randomblob(5000000))`)
		m.confirm()
	}

	size, err := platform.DiskUsage(replica.StateFolder(m.log()))
	require.NoError(t, err)
	require.Less(t, size, int64(maxKeptBytes+1<<20))

	m.age(time.Minute)
	require.NoError(t, m.maintain())
	require.Len(t, m.inBucket("1/app.db/ltx/1/*"), 1, "the compaction has downloaded them")
	m.requireRestorable()
}
