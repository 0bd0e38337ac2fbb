package run

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/deliver"
	"outlog/internal/dev/testkit"
	"outlog/internal/engine/consumerstate"
	"outlog/internal/engine/delivery"
	"outlog/internal/engine/deploy"
	"outlog/internal/run/check"
	"outlog/store"
)

func TestMoveTakesRemindersAlong(t *testing.T) {
	testkit.OnlyInCI(t)
	t.Parallel()
	const before = "mail [Note, Remind]"
	moved := []string{"mail [Note]", "reminders [Remind], formerly: mail, from: now"}

	t.Run("whatever the heir's start", func(t *testing.T) {
		f := newReminderFixture(t)
		f.remindTomorrow("pending")
		f.remindTomorrow("cancelled")
		f.deploy(before)
		f.deploy(moved...)
		f.emitWith("cancelled", "Paid", `"paid"`, supersedesAt(time.Now()))
		f.deploy(moved...)

		require.Equal(t, []string{"pending"}, f.arrivesTomorrow(moved...))
		require.Zero(t, f.leftBacklog())
	})

	t.Run("except those that the old target would have skipped", func(t *testing.T) {
		f := newReminderFixture(t)
		f.remindTomorrow("earlier")
		f.deploy("crm [Other]")
		f.deploy("crm [Other]", before+", from: now")
		f.remindTomorrow("later")
		f.deploy("crm [Other]", before+", from: now")

		require.Equal(t, []string{"later"}, f.arrivesTomorrow("mail [Note]", "reminders [Remind], formerly: mail"))
	})

	for name, others := range map[string][]string{"a removed type": {"mail [Note]"}, "a removed target": nil} {
		t.Run("also a release after "+name, func(t *testing.T) {
			f := newReminderFixture(t)
			f.remindTomorrow("pending")
			f.deploy(before)
			undeclared := append(others, "reminders [Remind], from: now")
			f.deploy(undeclared...)
			require.Empty(t, f.arrivesTomorrow(undeclared...))

			f.deploy(append(others, "reminders [Remind], from: now, formerly: mail")...)

			require.Equal(t, []string{"pending"}, f.arrived())
			require.Zero(t, f.leftBacklog())
		})
	}

	t.Run("and status counts them at the heir", func(t *testing.T) {
		f := newReminderFixture(t)
		f.remindTomorrow("pending")
		f.deploy(before)
		f.deploy(moved...)

		backlogs := map[string]*delivery.Backlog{"mail": {}, "reminders": {}, delivery.NoConsumer: {}}
		f.operate(func(ctx context.Context, db *store.DB) error { return delivery.ReadTimers(ctx, db.Reader(), backlogs) })

		require.EqualValues(t, 1, backlogs["reminders"].Scheduled)
		require.Zero(t, backlogs["mail"].Scheduled)
		require.Zero(t, backlogs[delivery.NoConsumer].Scheduled)
	})
}

// TestFailedReloadRenamesNothing: the new name is stored in the transaction of the release.
func TestFailedReloadRenamesNothing(t *testing.T) {
	f := newReminderFixture(t)
	f.deploy("mail Remind")
	f.execInLog(`CREATE TRIGGER refuse BEFORE INSERT ON outlog_routes BEGIN SELECT RAISE(ABORT, 'refused'); END`)
	s := launch(t, f.configWithTargets("mail Remind"))

	require.ErrorContains(t, s.reloadTo(f.configWithTargets(renamedMail, "sms Note")), "refused")

	names, err := consumerstate.Names(t.Context(), s.reader)
	require.NoError(t, err)
	require.Equal(t, []string{"mail"}, names)
	f.emit("1", "Remind", `"later"`)
	require.Equal(t, []string{`"later"`}, f.mail.next(t, 1))
}

func TestCatchUpAfterAnOverlap(t *testing.T) {
	t.Parallel()
	afterOverlap := func(f *reminderFixture, targets ...string) *Config {
		config := f.configWithTargets(targets...)
		since := time.Now().Add(-time.Hour)
		require.NoError(f.t, writeJSON(overlapPath(config.Dir), overlapTimes{"mail": {"Note": since, "Invoice": since}}))
		f.arrived()
		return config
	}

	t.Run("check foresees it, and the order is kept", func(t *testing.T) {
		f := newReminderFixture(t)
		f.emit("1", "Invoice", `"missed"`)
		f.emit("1", "Note", `"newer"`)
		f.emit("2", "Note", `"unrelated"`)
		f.deploy("mail Note")
		config := afterOverlap(f, "mail [Note, Invoice]")

		report, err := check.ConfigAfterOverlap(t.Context(), config.Config, OverlapTimes(config.Dir))
		require.NoError(t, err)
		once(t, config)

		require.Contains(t, report.Warnings, "mail gets 1 event of type Invoice from the time in which deployments overlapped")
		require.Equal(t, []string{"missed", "newer"}, f.arrived())
	})

	t.Run("a moved type is not sent again", func(t *testing.T) {
		f := newReminderFixture(t)
		f.emit("1", "Invoice", `"sent by books"`)
		f.emit("1", "Note", `"newer"`)
		f.deploy("mail Note", "books Invoice")

		once(t, afterOverlap(f, "mail [Note, Invoice], formerly: books"))

		require.Empty(t, f.arrived())
		require.Zero(t, f.leftBacklog())
	})
}

func TestLimitOfUntakenEvents(t *testing.T) {
	testkit.OnlyWhole(t)
	f := newReminderFixture(t)
	f.deploy("mail Note")
	f.execInLog(fmt.Sprintf(`
		WITH RECURSIVE numbers (n) AS (SELECT 0 UNION ALL SELECT n + 1 FROM numbers WHERE n < %d)
		INSERT INTO outbox (event_id, aggregate_type, aggregate_id, aggregate_version, previous_position, type, payload, created_at)
		SELECT printf('%%026d', n), 'page', printf('%%06d', n), 1, 0, 'Viewed', x'31', 1 FROM numbers;
		UPDATE outlog_consumers SET position = (SELECT max(position) FROM outbox)`, deploy.MaxUntaken))
	plan := func(targets ...string) (effects []deploy.Effect, err error) {
		f.operate(func(ctx context.Context, db *store.DB) error {
			var change *deploy.Change
			if change, err = deliver.Plan(ctx, db.Engine(), f.configWithTargets(targets...).Targets); err == nil {
				effects = change.Effects()
			}
			return nil
		})
		return effects, err
	}

	_, err := plan("mail [Note, Viewed]")
	require.ErrorContains(t, err, "give it `from: now`")

	effects, err := plan("mail [Note, Viewed], from: now")
	require.NoError(t, err)
	require.Equal(t, deploy.LeftOut, effects[0].Kind)
	require.EqualValues(t, deploy.MaxUntaken+1, effects[0].Events)

	f.execInLog(`INSERT INTO outlog_routes (consumer, route, began, after_position, ended, through_position) VALUES ('mail', 'Viewed', 0, 0, 1, 0)`)
	effects, err = plan("mail [Note, Viewed]")
	require.NoError(t, err, "a rollback has no limit")
	require.Equal(t, deploy.Missed, effects[0].Kind)
}
