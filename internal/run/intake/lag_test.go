package intake_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/run/intake"
	"outlog/store"
)

func TestDueEventsWaitOnlyForAWorkingImport(t *testing.T) {
	t.Parallel()
	f := newIntakeFixture(t, store.Options{})
	group := intake.NewGroup(f.db, []string{f.path})
	f.restartIntake(intake.Options{From: intake.Beginning, Group: group})
	commit := func(rows int) time.Time {
		f.exec(`WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < ?)
			INSERT INTO outbox (aggregate_type, aggregate_id, type, payload) SELECT 'order', i, 'Placed', '{}' FROM n`, rows)
		return time.Now()
	}
	step := func() { require.NoError(t, f.intake.StepAndRecord(t.Context())) }

	// A step imports 500 rows.
	first := commit(600)
	step()
	require.Positive(t, group.ImportWait(first))
	second := commit(600)
	step()
	require.Zero(t, group.ImportWait(first), "later rows do not count")
	require.Positive(t, group.ImportWait(second))

	// The application commits while the last step runs.
	var during time.Time
	f.log.Admit(func(context.Context) error {
		if during.IsZero() {
			during = commit(1)
		}
		return nil
	})
	step()
	require.Zero(t, group.ImportWait(second))
	require.Positive(t, group.ImportWait(during))

	f.log.Admit(func(context.Context) error { return store.ErrUnavailable })
	require.Error(t, f.intake.StepAndRecord(t.Context()))
	require.Zero(t, group.ImportWait(during), "a stopped import holds up no event")

	f.log.Admit(nil)
	step()
	require.Zero(t, group.ImportWait(time.Now()), "nor does an idle one")
}

func TestDueEventsKeepWaitingWhileTheLogCannotBeWritten(t *testing.T) {
	t.Parallel()
	f := newIntakeFixture(t, store.Options{BusyTimeout: 1500 * time.Millisecond})
	group := intake.NewGroup(f.db, []string{f.path})
	f.restartIntake(intake.Options{From: intake.Beginning, Group: group})
	f.exec(`INSERT INTO outbox (aggregate_type, aggregate_id, type, payload) VALUES ('visit', 1, 'Cancelled', '{}')`)

	pool := f.db.OpenSQL()
	defer pool.Close()
	writeLock, err := pool.Begin()
	require.NoError(t, err)
	require.Error(t, f.intake.StepAndRecord(t.Context()))
	require.NoError(t, writeLock.Rollback())

	due := time.Now()
	require.Positive(t, group.ImportWait(due), "the cancellation is not imported yet")
	require.NoError(t, f.intake.StepAndRecord(t.Context()))
	require.Zero(t, group.ImportWait(due))
}

func TestDueEventsWaitForAFileThatIsLockedAtTheStart(t *testing.T) {
	t.Parallel()
	f := newIntakeFixture(t, store.Options{})
	group := intake.NewGroup(f.db, []string{f.path})
	f.restartIntake(intake.Options{From: intake.Beginning, Group: group})
	due := time.Now()

	f.exec(`PRAGMA journal_mode = delete; BEGIN EXCLUSIVE`)
	require.ErrorIs(t, f.intake.StepAndRecord(t.Context()), intake.ErrBusy)
	require.Positive(t, group.ImportWait(due))

	f.exec(`COMMIT`)
	require.NoError(t, f.intake.StepAndRecord(t.Context()))
	require.Zero(t, group.ImportWait(due))
}

func TestDueEventsWaitForAFileThatBecomesLocked(t *testing.T) {
	t.Parallel()
	f := newIntakeFixture(t, store.Options{})
	group := intake.NewGroup(f.db, []string{f.path})
	f.exec(`PRAGMA journal_mode = delete`)
	f.restartIntake(intake.Options{From: intake.Beginning, Group: group})
	require.NoError(t, f.intake.StepAndRecord(t.Context()))

	f.exec(`INSERT INTO outbox (aggregate_type, aggregate_id, type, payload) VALUES ('visit', 1, 'Cancelled', '{}'); BEGIN EXCLUSIVE`)
	require.ErrorIs(t, f.intake.StepAndRecord(t.Context()), intake.ErrBusy)
	due := time.Now()
	require.Positive(t, group.ImportWait(due))

	f.exec(`COMMIT`)
	require.NoError(t, f.intake.StepAndRecord(t.Context()))
	require.Zero(t, group.ImportWait(due))
}

func TestRowsCancelRemindersWhileTheBudgetRefusesThem(t *testing.T) {
	t.Parallel()
	f := newIntakeFixture(t, store.Options{})
	f.exec(`ALTER TABLE outbox ADD COLUMN headers TEXT`)
	f.restartIntake(intake.Options{From: intake.Beginning, Group: intake.NewGroup(f.db, []string{f.path})})
	emit := func(visit int, header, modifier string) {
		f.exec(`INSERT INTO outbox (aggregate_type, aggregate_id, type, payload, headers)
			VALUES ('visit', ?, 'Reminder', '{}', json_object(?, strftime('%Y-%m-%dT%H:%M:%fZ', 'now', ?)))`, visit, header, modifier)
	}
	pendingVisits := func() (visits string) {
		const query = `SELECT group_concat(aggregate_id) FROM outlog_timers WHERE cancelled_at IS NULL`
		require.NoError(t, f.db.Reader().QueryRowContext(t.Context(), query).Scan(&visits))
		return visits
	}
	emit(1, "not_before", "+1 hour")
	emit(2, "not_before", "+1 hour")
	require.NoError(t, f.intake.StepAndRecord(t.Context()))

	f.log.Admit(func(context.Context) error { return store.ErrUnavailable })
	emit(1, "outlog_supersedes", "+0 hours")
	require.Error(t, f.intake.StepAndRecord(t.Context()))
	require.Equal(t, "2", pendingVisits())

	f.log.Admit(nil)
	emit(1, "not_before", "+2 hours")
	require.NoError(t, f.intake.StepAndRecord(t.Context()))
	require.ElementsMatch(t, []string{"1", "2"}, strings.Split(pendingVisits(), ","), "the import cancels no later reminder")
}
