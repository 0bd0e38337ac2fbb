package capture

import (
	"database/sql"
	"errors"
	"os"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/admin/capturestate"
	"outlog/internal/dev/testkit"
	"outlog/store"
)

func TestRunFollowsCommitsAndRequests(t *testing.T) {
	f := newCaptureFixture(t, peopleTable(200))
	f.limits.settleTime = 50 * time.Millisecond
	f.start()
	defer f.run()()
	arrived := 0
	arrive := func(n int) {
		t.Helper()
		f.eventually(func() bool { arrived += len(f.events()); return arrived >= n })
		require.Equal(t, n, arrived)
	}
	f.exec(`UPDATE t SET name = '' WHERE id = 1`)
	arrive(1)
	f.exec(`CREATE INDEX name ON t (name); UPDATE t SET name = '' WHERE id = 2`) // no commit follows the wait
	arrive(2)
	require.NoError(t, capturestate.Resend(t.Context(), f.db, "t", ""))
	arrive(202)
	f.exec(`DELETE FROM t`)
	f.eventually(func() bool { return f.stored().HeldDeletions == 200 && f.stored().State == capturestate.NeedsAccept })
	_, err := capturestate.Accept(t.Context(), f.db, "t", capturestate.AllDeletions, "")
	require.NoError(t, err)
	arrive(402)
	f.exec(fill(1, 1))
	arrive(403)
	f.eventually(func() bool { return f.stored().ScannedAt.UnixMicro() == f.status().ScannedAt.UnixMicro() })
}

// TestNoScanWithoutACommit: a program that opens the file, reads and closes it causes none.
func TestNoScanWithoutACommit(t *testing.T) {
	f := newCaptureFixture(t, peopleTable(10))
	require.NoError(t, f.app.Close())
	old := time.Now().Add(-time.Hour)
	require.NoError(t, os.Chtimes(f.path, old, old))
	before, err := os.ReadFile(f.path)
	require.NoError(t, err)
	f.start()
	reader, err := sql.Open("sqlite", f.path)
	require.NoError(t, err)
	require.NoError(t, reader.QueryRow(`SELECT count(*) FROM t`).Scan(new(int)))
	require.EqualValues(t, 1, f.runRound().Scans)
	require.NoError(t, reader.Close())
	require.EqualValues(t, 1, f.runRound().Scans)
	f.stop()
	after, err := os.ReadFile(f.path)
	require.NoError(t, err)
	require.Equal(t, before, after)
}

// TestCPUBudgetDelaysTheNextScan makes the read of each scan expensive, on a file that is always busy.
func TestCPUBudgetDelaysTheNextScan(t *testing.T) {
	const cost = 40 * time.Millisecond
	f := newCaptureFixture(t, peopleTable(1))
	f.spec = Spec{Table: "t", Columns: []string{"id"}} // storing a change would not count
	f.start()
	began := time.Now()
	f.table().credit, f.capture.refilledAt = 0, began
	reads := make(chan time.Time, 100)
	f.afterRead = func() {
		reads <- time.Now()
		for began := processorTime(); processorTime()-began < cost; {
			runtime.Gosched()
		}
		time.Sleep(cost) // other threads may have used that processor time
		f.exec(`UPDATE t SET name = random()`)
	}
	f.exec(`UPDATE t SET name = ''`)
	defer f.run()()
	for range 2 {
		testkit.Receive(t, reads)
	}
	require.Greater(t, testkit.Receive(t, reads).Sub(began), cpuShareDivisor*2*cost)
}

func TestTablesShareTheBudget(t *testing.T) {
	large, larger, small := &table{credit: -time.Second}, &table{credit: -2 * time.Second}, &table{credit: maxCredit - 10*time.Millisecond}
	refillCredit([]*table{large, small, larger}, cpuShareDivisor*210*time.Millisecond)
	require.Equal(t, []time.Duration{maxCredit, -900 * time.Millisecond, -1900 * time.Millisecond}, []time.Duration{small.credit, large.credit, larger.credit})
	require.Equal(t, 9*time.Second, large.timeUntilCredit())
	require.Zero(t, small.timeUntilCredit())
}

// TestLargeTableDoesNotDelayASmallOne, neither during its scan nor with its debt.
func TestLargeTableDoesNotDelayASmallOne(t *testing.T) {
	f := newCaptureFixture(t, peopleTable(2000), `CREATE TABLE small (id INTEGER PRIMARY KEY)`)
	f.others = []Spec{{Table: "small", All: true}}
	f.start()
	f.open()
	var arrived atomic.Bool
	f.table().limits.afterRead = func() {
		if !arrived.Load() {
			time.Sleep(200 * time.Millisecond) // its scan has dozens of reads
		}
	}
	stop := f.run()
	f.exec(`INSERT INTO small VALUES (1)`)
	f.eventually(func() bool { return len(f.events()) == 1 })
	require.Equal(t, capturestate.Starting, f.status().State)
	arrived.Store(true)
	f.eventually(func() bool { return f.status().State == capturestate.Watching })
	stop()

	f.table().credit = -time.Hour
	defer f.run()()
	f.exec(`UPDATE t SET name = '' WHERE id = 1; INSERT INTO small VALUES (2)`)
	f.eventually(func() bool { return len(f.events()) == 1 })
	require.EqualValues(t, 1, f.status().Scans)
}

func TestResendContinuesAfterAFailure(t *testing.T) {
	f := newCaptureFixture(t, peopleTable(600))
	f.start()
	require.NoError(t, capturestate.Resend(t.Context(), f.db, "T", ""))
	f.failAppend(2)
	require.Equal(t, capturestate.Failing, f.runRound().State)
	f.open()
	seen := map[string]bool{}
	for _, e := range f.scan() {
		require.True(t, e.kind == kindSnapshot && e.Before == nil && !seen[e.id] && string(e.Key["id"]) == e.id, "%+v", e)
		seen[e.id] = true
	}
	require.Len(t, seen, 600)
	require.False(t, f.stored().Resending)
}

func TestRemovedTable(t *testing.T) {
	f := newCaptureFixture(t, peopleTable(20))
	f.start()
	f.stop()
	require.NoError(t, Register(t.Context(), f.db, nil))
	require.Equal(t, "removed", f.stored().Label(true))
	require.ErrorContains(t, capturestate.Resend(t.Context(), f.db, "t", ""), "no longer listed")
	f.exec(`DELETE FROM t WHERE id = 1`)
	require.Equal(t, []string{"deleted 1"}, f.start(), "the copy was kept")

	f.stop()
	require.NoError(t, capturestate.Remove(t.Context(), f.db, "t"))
	var left int
	require.NoError(t, f.db.Reader().QueryRow(`SELECT (SELECT count(*) FROM capture_rows) + (SELECT count(*) FROM capture_ids) + (SELECT count(*) FROM capture_tables)`).Scan(&left))
	require.Zero(t, left)
	require.ErrorIs(t, capturestate.Remove(t.Context(), f.db, "t"), capturestate.ErrUnknownTable)
	f.exec(`DELETE FROM t WHERE id = 2`)
	require.Empty(t, f.start())
}

// TestFileIsSyncedBeforeItsEvents, because a power cut must not undo a commit whose event was sent.
func TestFileIsSyncedBeforeItsEvents(t *testing.T) {
	f := newCaptureFixture(t, peopleTable(100))
	f.spec.Existing = Send
	f.open()
	f.refuse = func() error {
		if table := f.table(); table.copy.syncedReadCount != table.readCount {
			return errors.New("a read was not synced")
		}
		return nil
	}
	require.Len(t, f.scan(), 100)
	require.Len(t, f.scan(`DELETE FROM t WHERE id < 5`), 4)
}

func TestCopyObeysTheDiskBudget(t *testing.T) {
	f := newCaptureFixture(t, peopleTable(100))
	f.open()
	f.refuse = func() error { return store.ErrUnavailable }
	require.True(t, strings.HasPrefix(f.runRound().Reason, "its changes cannot be stored"))
	require.Zero(t, f.stored().Rows)
	f.refuse = nil
	defer f.run()()
	f.eventually(func() bool { return f.stored().Rows == 100 }) // without a commit
}
