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

	"outlog/internal/dev/testkit"
	"outlog/internal/source/capturestate"
	"outlog/store"
)

func TestRunFollowsCommitsAndRequests(t *testing.T) {
	r := newRig(t, people(200))
	r.limits.settleTime = 50 * time.Millisecond
	r.start()
	defer r.run()()
	arrived := 0
	arrive := func(n int) {
		t.Helper()
		r.eventually(func() bool { arrived += len(r.events()); return arrived >= n })
		require.Equal(t, n, arrived)
	}
	r.exec(`UPDATE t SET name = '' WHERE id = 1`)
	arrive(1)
	r.exec(`CREATE INDEX name ON t (name); UPDATE t SET name = '' WHERE id = 2`) // no commit follows the wait
	arrive(2)
	require.NoError(t, capturestate.Resend(t.Context(), r.db, "t", ""))
	arrive(202)
	r.exec(`DELETE FROM t`)
	r.eventually(func() bool { return r.stored().HeldDeletions == 200 && r.stored().State == capturestate.NeedsAccept })
	_, err := capturestate.Accept(t.Context(), r.db, "t", capturestate.AllDeletions, "")
	require.NoError(t, err)
	arrive(402)
	r.exec(fill(1, 1))
	arrive(403)
	r.eventually(func() bool { return r.stored().ScannedAt.UnixMicro() == r.status().ScannedAt.UnixMicro() })
}

// TestNoScanWithoutACommit: a program that opens the file, reads and closes it causes none.
func TestNoScanWithoutACommit(t *testing.T) {
	r := newRig(t, people(10))
	require.NoError(t, r.app.Close())
	old := time.Now().Add(-time.Hour)
	require.NoError(t, os.Chtimes(r.path, old, old))
	before, err := os.ReadFile(r.path)
	require.NoError(t, err)
	r.start()
	reader, err := sql.Open("sqlite", r.path)
	require.NoError(t, err)
	require.NoError(t, reader.QueryRow(`SELECT count(*) FROM t`).Scan(new(int)))
	require.EqualValues(t, 1, r.round().Scans)
	require.NoError(t, reader.Close())
	require.EqualValues(t, 1, r.round().Scans)
	r.stop()
	after, err := os.ReadFile(r.path)
	require.NoError(t, err)
	require.Equal(t, before, after)
}

// TestCPUBudgetDelaysTheNextScan makes the read of each scan expensive, on a file that is always busy.
func TestCPUBudgetDelaysTheNextScan(t *testing.T) {
	const cost = 40 * time.Millisecond
	r := newRig(t, people(1))
	r.spec = Spec{Table: "t", Columns: []string{"id"}} // storing a change would not count
	r.start()
	began := time.Now()
	r.table().credit, r.capture.refilledAt = 0, began
	reads := make(chan time.Time, 100)
	r.afterRead = func() {
		reads <- time.Now()
		for began := processorTime(); processorTime()-began < cost; {
			runtime.Gosched()
		}
		time.Sleep(cost) // other threads may have used that processor time
		r.exec(`UPDATE t SET name = random()`)
	}
	r.exec(`UPDATE t SET name = ''`)
	defer r.run()()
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
	r := newRig(t, people(2000), `CREATE TABLE small (id INTEGER PRIMARY KEY)`)
	r.others = []Spec{{Table: "small", All: true}}
	r.start()
	r.open()
	var arrived atomic.Bool
	r.table().limits.afterRead = func() {
		if !arrived.Load() {
			time.Sleep(200 * time.Millisecond) // its scan has dozens of reads
		}
	}
	stop := r.run()
	r.exec(`INSERT INTO small VALUES (1)`)
	r.eventually(func() bool { return len(r.events()) == 1 })
	require.Equal(t, capturestate.Starting, r.status().State)
	arrived.Store(true)
	r.eventually(func() bool { return r.status().State == capturestate.Watching })
	stop()

	r.table().credit = -time.Hour
	defer r.run()()
	r.exec(`UPDATE t SET name = '' WHERE id = 1; INSERT INTO small VALUES (2)`)
	r.eventually(func() bool { return len(r.events()) == 1 })
	require.EqualValues(t, 1, r.status().Scans)
}

func TestResendContinuesAfterAFailure(t *testing.T) {
	r := newRig(t, people(600))
	r.start()
	require.NoError(t, capturestate.Resend(t.Context(), r.db, "T", ""))
	r.failAppend(2)
	require.Equal(t, capturestate.Failing, r.round().State)
	r.open()
	seen := map[string]bool{}
	for _, e := range r.scan() {
		require.True(t, e.kind == kindSnapshot && e.Before == nil && !seen[e.id] && string(e.Key["id"]) == e.id, "%+v", e)
		seen[e.id] = true
	}
	require.Len(t, seen, 600)
	require.False(t, r.stored().Resending)
}

func TestRemovedTable(t *testing.T) {
	r := newRig(t, people(20))
	r.start()
	r.stop()
	require.NoError(t, Register(t.Context(), r.db, nil))
	require.Equal(t, "removed", r.stored().Label(true))
	require.ErrorContains(t, capturestate.Resend(t.Context(), r.db, "t", ""), "no longer listed")
	r.exec(`DELETE FROM t WHERE id = 1`)
	require.Equal(t, []string{"deleted 1"}, r.start(), "the copy was kept")

	r.stop()
	require.NoError(t, capturestate.Remove(t.Context(), r.db, "t"))
	var left int
	require.NoError(t, r.db.Reader().QueryRow(`SELECT (SELECT count(*) FROM capture_rows) + (SELECT count(*) FROM capture_ids) + (SELECT count(*) FROM capture_tables)`).Scan(&left))
	require.Zero(t, left)
	require.ErrorIs(t, capturestate.Remove(t.Context(), r.db, "t"), capturestate.ErrUnknownTable)
	r.exec(`DELETE FROM t WHERE id = 2`)
	require.Empty(t, r.start())
}

// TestFileIsSyncedBeforeItsEvents, because a power cut must not undo a commit whose event was sent.
func TestFileIsSyncedBeforeItsEvents(t *testing.T) {
	r := newRig(t, people(100))
	r.spec.Existing = Send
	r.open()
	r.refuse = func() error {
		if table := r.table(); table.copy.syncedReadCount != table.readCount {
			return errors.New("a read was not synced")
		}
		return nil
	}
	require.Len(t, r.scan(), 100)
	require.Len(t, r.scan(`DELETE FROM t WHERE id < 5`), 4)
}

func TestCopyObeysTheDiskBudget(t *testing.T) {
	r := newRig(t, people(100))
	r.open()
	r.refuse = func() error { return store.ErrUnavailable }
	require.True(t, strings.HasPrefix(r.round().Reason, "its changes cannot be stored"))
	require.Zero(t, r.stored().Rows)
	r.refuse = nil
	defer r.run()()
	r.eventually(func() bool { return r.stored().Rows == 100 }) // without a commit
}
