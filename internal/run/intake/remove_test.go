package intake_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/platform"
	"outlog/internal/base/private"
	"outlog/internal/dev/testkit"
	"outlog/internal/run/appfile"
	"outlog/internal/run/intake"
	"outlog/store"
)

// TestRandomRemoval: whatever targets have finished and parked, exactly the finished beginning of
// each aggregate is deleted.
func TestRandomRemoval(t *testing.T) {
	t.Parallel()
	random := rand.New(rand.NewPCG(testkit.Seed(t), 1))
	const histories, rows, aggregateCount = 6, 40, 6
	const rowsPerParkedEvent = 12 // on average
	cursorInSecondHalf := func() int { return rows/2 + random.IntN(rows/2+1) }
	oneOf := func(values ...string) string { return values[random.IntN(len(values))] }

	for range histories {
		f := newIntakeFixture(t, store.Options{})
		f.restartIntake(intake.Options{Remove: new(false)})
		aggregates := make([]int, rows+1) // by position
		for n := 1; n <= rows; n++ {
			aggregates[n] = random.IntN(aggregateCount)
			f.insert(aggregates[n], fmt.Sprint(n))
		}
		f.importAll()
		require.Zero(t, f.trim(), "without a target nothing is finished")

		crm, mail, upstream := cursorInSecondHalf(), cursorInSecondHalf(), cursorInSecondHalf()
		f.setCursor("crm", int64(crm))
		f.setCursor("mail", int64(mail))
		f.execInLog(`INSERT INTO outlog_relay (name, position, token) VALUES ('upstream', ?, 1)`, upstream)

		// Park random events. Each keeps its row, and the later rows of its aggregate.
		var wantKept []string
		blocked := map[int]bool{}
		for n := 1; n <= rows; n++ {
			if random.IntN(rowsPerParkedEvent) == 0 {
				blocked[aggregates[n]] = true
				f.execInLog(`INSERT INTO outlog_parked
					(consumer, event_id, position, aggregate_type, aggregate_id, state, parked_at)
					SELECT ?, event_id, position, aggregate_type, aggregate_id, ?, 0 FROM outbox WHERE position = ?`,
					oneOf("crm", "mail", "relay:upstream"), oneOf("dead", "retrying", "running"), n)
			}
			unfinished := blocked[aggregates[n]] || n > min(crm, mail, upstream)
			if unfinished || n == rows { // the newest row always stays
				wantKept = append(wantKept, fmt.Sprint(n))
			}
		}

		f.trim()

		require.Equal(t, wantKept, f.rows())
	}
}

// TestRemovalWaitsForTheDisk: no row is deleted unless the log has been synced.
func TestRemovalWaitsForTheDisk(t *testing.T) {
	var syncErr error
	f := newIntakeFixture(t, store.Options{Engine: private.StoreOptions{Failpoint: func(point string) error {
		if point == "store.sync" {
			return syncErr
		}
		return nil
	}}})
	f.exec(`PRAGMA journal_mode = wal`)
	f.insert(1, `1`)
	f.insert(1, `2`)
	f.importAll()
	f.setCursor("crm", everything)

	syncErr = errors.New("the disk has failed")
	f.importAll()

	require.Equal(t, []string{`1`, `2`}, f.rows())
	require.Contains(t, f.intake.Status().BlockedRemoval.Reason, syncErr.Error())
}

// The backup's copy of the log lacks the latest events, so its copy of the table must have their rows.
func TestRemovalWaitsForABackup(t *testing.T) {
	t.Parallel()
	f := newIntakeFixture(t, store.Options{})
	f.exec(`PRAGMA journal_mode = wal`)
	release, err := platform.KeepRows(t.Context(), f.db.Path())
	require.NoError(t, err)
	defer release()

	f.insert(1, `1`)
	f.insert(1, `2`)
	f.importAll()
	f.setCursor("crm", everything)
	f.importAll()
	require.Equal(t, []string{`1`, `2`}, f.rows())
	require.Zero(t, f.intake.Status().BlockedRemoval, "a backup is no problem")

	var isFinished atomic.Bool
	time.AfterFunc(200*time.Millisecond, func() {
		isFinished.Store(true)
		release()
	})
	require.EqualValues(t, 1, f.trim())
	require.True(t, isFinished.Load(), "trim has waited")
}

// TestOnlyImportedRowsAreRemoved: an invalid row, the rows behind it, and a row that has taken the
// number of a finished one all stay until they are delivered or discarded.
func TestOnlyImportedRowsAreRemoved(t *testing.T) {
	f := newIntakeFixture(t, store.Options{})
	f.restartIntake(intake.Options{Remove: new(false)})
	for _, row := range [][2]string{{"a", `1`}, {"a", `2`}, {"b", `{`}, {"b", `4`}, {"c", `5`}, {"c", `6`}} {
		f.insert(row[0], row[1])
	}
	f.importAll()
	f.setCursor("crm", 4)
	f.exec(`REPLACE INTO outbox (id, aggregate_type, aggregate_id, type, payload) VALUES (2, 'order', 'd', 'T', '7'), (0, 'order', 'd', 'T', '8')`)
	require.EqualValues(t, 2, f.trim())
	require.Equal(t, []string{`8`, `7`, `{`, `4`, `6`}, f.rows())
	f.importAll()
	require.Equal(t, []string{`1`, `2`, `5`, `6`, `8`, `7`}, f.events())
	require.Equal(t, []intake.NoticeKind{intake.NoticeLateRow}, f.noticeKinds())

	_, err := intake.Discard(t.Context(), f.db, "", "a test")
	require.NoError(t, err)
	f.importAll()
	f.setCursor("crm", everything)
	f.trim()
	require.Equal(t, []string{`6`}, f.rows())
}

// TestRowsStayInASharedTable: rows stay in a table that other programs may use, unless Remove says otherwise.
func TestRowsStayInASharedTable(t *testing.T) {
	testkit.NeedsOwnLocksVisible(t)
	t.Parallel()
	for name, c := range map[string]struct {
		column string
		file   appfile.Options
		remove *bool
		left   int
	}{
		"the usual table":     {left: 1},
		"a listed column":     {column: "headers", left: 1},
		"a column of its own": {column: "sent_at", left: 3},
		"table is set":        {file: appfile.Options{Table: "outbox"}, left: 3},
		"columns is set":      {file: appfile.Options{Columns: map[string]string{"type": "type"}}, left: 3},
		"removal is allowed":  {column: "sent_at", remove: new(true), left: 1},
		"removal is refused":  {remove: new(false), left: 3},
	} {
		t.Run(name, func(t *testing.T) {
			f := newIntakeFixture(t, store.Options{})
			f.exec(`PRAGMA journal_mode = wal`)
			if c.column != "" {
				f.exec(`ALTER TABLE outbox ADD COLUMN ` + c.column)
			}
			f.setCursor("crm", everything)
			f.reopen(c.file, intake.Options{Remove: c.remove})
			for i := range 3 {
				f.insert(i, `{}`)
			}
			f.importAll()
			require.Len(t, f.rows(), c.left)
		})
	}
}

// TestEachCommitThatFinishesAnEventRemovesItsRow finishes events in a random order, without any change
// of the application's file, and with commits in between that finish none.
func TestEachCommitThatFinishesAnEventRemovesItsRow(t *testing.T) {
	t.Parallel()
	const rows = 8
	f := newIntakeFixture(t, store.Options{})
	f.exec(`PRAGMA journal_mode = wal`)
	for n := range rows + 1 { // The last row always stays.
		f.insert(n, fmt.Sprint(n))
	}
	f.importAll()
	f.setCursor("crm", 0)
	f.execInLog(`INSERT INTO outlog_parked (consumer, event_id, position, aggregate_type, aggregate_id, state, parked_at)
		SELECT 'crm', event_id, position, aggregate_type, aggregate_id, 'dead', 0 FROM outbox WHERE position > 1`)
	f.importAll()
	afterCommit := func() []string {
		f.intake.WakeByCommit()
		f.stepUntilIdle()
		return f.rows()
	}

	f.setCursor("crm", everything)
	require.Len(t, afterCommit(), rows, "the cursor has finished the first event")

	const firstDead = 2
	for finished, i := range rand.New(rand.NewPCG(testkit.Seed(t), 0)).Perm(rows - 1) {
		require.Len(t, afterCommit(), rows-finished)

		f.execInLog(`DELETE FROM outlog_parked WHERE position = ?`, firstDead+i)
		require.Len(t, afterCommit(), rows-finished-1)
	}
}
