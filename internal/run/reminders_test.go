package run

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"regexp"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/admin"
	"outlog/internal/dev/testkit"
	"outlog/internal/engine/delivery"
	"outlog/internal/engine/dispatch"
	"outlog/store"
)

func notBefore(at time.Time) string {
	return fmt.Sprintf(`,"not_before":%q`, at.Format(time.RFC3339Nano))
}

func supersedesAt(at time.Time) string {
	return fmt.Sprintf(`,"outlog_supersedes":%q`, at.Format(time.RFC3339Nano))
}

// emitWith is emit with the results of notBefore and supersedesAt.
func (a *app) emitWith(order, eventType, payload, headers string) {
	a.t.Helper()
	a.exec(`INSERT INTO outbox (aggregate_type, aggregate_id, type, payload, headers) VALUES ('order', ?, ?, ?, '{' || ltrim(?, ',') || '}')`,
		order, eventType, payload, headers)
}

func TestDueReminderWaitsForItsCancellationInABacklog(t *testing.T) {
	testkit.OnlyWhole(t)
	t.Parallel()
	for _, isOnce := range []bool{false, true} {
		a, mail := newApp(t), newReceiver(t)
		c := a.config("deliver: { mail: { webhook: " + mail.url + ", types: Remind } }\n")
		once(t, c)

		due := time.Now().Add(-time.Hour)
		a.emitWith("1", "Remind", `"cancelled"`, notBefore(due))
		a.emit("1", "Remind", `"behind it"`)
		a.emitWith("2", "Remind", `"cancelled too late"`, notBefore(due))
		a.exec(`WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 1600)
			INSERT INTO outbox (aggregate_type, aggregate_id, type, payload) SELECT 'other', i, 'Other', '{}' FROM n`)
		a.emitWith("1", "Cancel", `{}`, supersedesAt(due.Add(-time.Millisecond)))
		a.emitWith("2", "Cancel", `{}`, supersedesAt(due))

		if isOnce {
			require.EqualValues(t, 2, once(t, c).Targets[0].Delivered)
		} else {
			launch(t, c)
		}
		require.ElementsMatch(t, []string{`"behind it"`, `"cancelled too late"`}, mail.next(t, 2))
	}
}

// TestRandomRollbacksKeepReminders removes and restores a target's type while reminders are moved and cancelled.
func TestRandomRollbacksKeepReminders(t *testing.T) {
	testkit.OnlyInCI(t)
	t.Parallel()
	random := rand.New(rand.NewPCG(testkit.Seed(t), 0))
	a, mail := newApp(t), newReceiver(t)
	release := func(types string) *Config {
		return a.config("deliver: { mail: { webhook: " + mail.url + ", types: [" + types + "] } }\n")
	}
	log := &damageFixture{t: t, dir: a.dir}
	once(t, release("Note, Remind"))

	pending := map[string]string{}
	for round := range testkit.Sized(4, 60) {
		hasType := round == 0 || random.IntN(2) == 0
		for i := range 3 {
			order := fmt.Sprint(random.IntN(8))
			if hasType {
				pending[order] = fmt.Sprint(10*round + i)
				a.emitWith(order, "Remind", pending[order], supersedesAt(time.Now())+notBefore(time.Now().Add(24*time.Hour)))
			} else {
				delete(pending, order)
				a.emitWith(order, "Cancel", `{}`, supersedesAt(time.Now()))
			}
		}

		// A paused target leaves its events unread until the next release.
		require.NoError(t, log.operate(func(ctx context.Context, db *store.DB) (err error) {
			if random.IntN(2) == 0 {
				_, err = admin.Pause(ctx, db.Engine(), "mail", "")
			} else {
				_, err = admin.Resume(ctx, db.Engine(), "mail", "")
			}
			return errors.Join(err, pruneAll(ctx, db))
		}))
		types := "Note"
		if hasType {
			types += ", Remind"
		}
		require.Zero(t, once(t, release(types)).Targets[0].Dead)
		require.Empty(t, verifyFindings(t, release("Note").Dir))
	}
	require.Empty(t, mail.got)

	c := release("Note, Remind")
	r, err := Open(t.Context(), c, Options{Once: true, Logger: slog.New(slog.DiscardHandler)})
	require.NoError(t, err)
	_, err = admin.Resume(t.Context(), r.node.Store(), "mail", "")
	require.NoError(t, errors.Join(err, r.ReleaseDelayed(t.Context(), 48*time.Hour), r.Close()))
	once(t, c)
	require.ElementsMatch(t, slices.Collect(maps.Values(pending)), mail.next(t, len(mail.got)))
}

func TestListsSayWhatAJobIsDoing(t *testing.T) {
	t.Parallel()
	a, ctx := newApp(t), t.Context()
	tomorrow := time.Now().Add(24 * time.Hour)
	a.emitWith("reminder", "Remind", `{}`, notBefore(tomorrow))
	a.emitWith("reminder", "Remind", `{}`, notBefore(tomorrow)+supersedesAt(time.Now()))
	a.emit("first", "Report", `{}`)
	s := launch(t, a.config("deliver: { reports: { pull: true } }\n"))
	s.workerRequest("?lease=1h", "")
	a.emit("second", "Report", `{}`) // It comes after the lease, because aggregates have no order among themselves.

	db, err := store.OpenReader(ctx, s.node.Store().Path())
	require.NoError(t, err)
	defer db.Close()
	waiting := func() []delivery.Delivery {
		list, err := admin.ListDeliveries(ctx, db, delivery.Page{Consumer: "reports", State: delivery.Waiting, Limit: 10})
		require.NoError(t, err)
		return list
	}

	require.Eventually(t, func() bool { return len(waiting()) == 2 }, testkit.Limit, 10*time.Millisecond)
	list := waiting()
	require.Equal(t, []string{"running", "waiting"}, []string{list[0].Label(), list[1].Label()})
	require.WithinDuration(t, time.Now(), list[0].Since, testkit.Limit)
	require.Equal(t, delivery.AwaitingWorker, admin.ExplainDelivery(list[1], false).WithTarget(dispatch.Rate{}, true).Reason)

	status, err := admin.ReadStatus(ctx, db)
	require.NoError(t, err)
	require.NoError(t, status.AddRecent(ctx, db.Reader()))
	require.EqualValues(t, 2, status.Consumers[0].Waiting)
	require.Zero(t, status.Consumers[0].Recent.Skipped, "`when` has skipped nothing")

	reminders, _, err := admin.Explain(ctx, db, "order/reminder")
	require.NoError(t, err)
	require.Equal(t, reminders[1].EventID, reminders[0].Timer.SupersededBy)
	_, err = admin.Resend(ctx, s.node.Store(), "reports", reminders[0].EventID, "")
	require.ErrorIs(t, err, admin.ErrResend)

	s.stop()
	require.Equal(t, delivery.NotRunning, waiting()[1].Reason)
	launch(t, a.config("deliver: { other: { pull: true } }\n"))
	require.Equal(t, delivery.ConsumerRemoved, waiting()[1].Reason)
}

func TestEachStateHasItsTab(t *testing.T) {
	t.Parallel()
	a := newApp(t)
	a.emitWith("reminder", "Remind", `{}`, notBefore(time.Now().Add(24*time.Hour)))
	a.emit("leased", "Report", `{}`)
	a.emit("queued", "Report", `{}`)
	s := launch(t, a.config("deliver: { reports: { pull: true } }\n"))
	s.workerRequest("?lease=1h", "")
	listedIn := func(state string, count int) []string {
		page := s.awaitPageText("target/reports?state="+state, fmt.Sprintf("%s <b>%d</b>", state, count))
		list := regexp.MustCompile(`(?s)<table.*</table>`).FindString(page)
		return regexp.MustCompile(`order/\w+`).FindAllString(list, -1)
	}

	require.Equal(t, []string{"order/leased"}, listedIn("running", 1))
	require.Equal(t, []string{"order/reminder"}, listedIn("delayed", 1))
	require.Equal(t, []string{"order/queued"}, listedIn("waiting", 1))

	s.stop()
	s = launch(t, a.config("deliver: { reports: { pull: true } }\n"))
	require.Equal(t, []string{"order/leased"}, listedIn("running", 1), "the lease outlasts a restart")
}

// TestRandomLostImportRecordsKeepReminders lets the log lose its records of some imported rows, as a
// stale page does. Importing such a row again would cancel a newer reminder, or revive an older one.
func TestRandomLostImportRecordsKeepReminders(t *testing.T) {
	testkit.OnlyWhole(t)
	t.Parallel()
	random := rand.New(rand.NewPCG(testkit.Seed(t), 0))
	a, mail := newApp(t), newReceiver(t)
	c := a.config("deliver: { mail: { webhook: " + mail.url + " } }\n")
	log := &damageFixture{t: t, dir: a.dir}
	once(t, c)
	require.NoError(t, log.operate(func(ctx context.Context, db *store.DB) error {
		_, err := admin.Pause(ctx, db.Engine(), "mail", "")
		return err
	}))

	// Each reminder is moved before its time, and all of them are overdue by now.
	latest := map[string]string{}
	writtenAt := time.Now().Add(-2 * time.Hour)
	for i := range 60 {
		order := fmt.Sprint(random.IntN(8))
		latest[order] = fmt.Sprint(i)
		writtenAt = writtenAt.Add(time.Second)
		a.emitWith(order, "Remind", latest[order], supersedesAt(writtenAt)+notBefore(writtenAt.Add(time.Hour)))
	}
	once(t, c)

	require.NoError(t, log.operate(func(ctx context.Context, db *store.DB) error {
		return db.Update(ctx, func(tx *store.Tx) error {
			_, err := tx.ExecContext(ctx, `DELETE FROM intake_imported; DELETE FROM intake_rows WHERE (? >> number) & 1`, random.Int64())
			return err
		})
	}))
	once(t, c)

	require.NoError(t, log.operate(func(ctx context.Context, db *store.DB) error {
		_, err := admin.Resume(ctx, db.Engine(), "mail", "")
		return err
	}))
	once(t, c)
	require.ElementsMatch(t, slices.Collect(maps.Values(latest)), mail.next(t, len(mail.got)))
}

func TestEachSpellingOfATimeCanBeSuperseded(t *testing.T) {
	t.Parallel()
	spellings := []string{ // In each, ?2 is an offset from now.
		`unixepoch('now', ?2)`,
		`unixepoch('now', ?2) * 1000`,
		`julianday('now', ?2)`,
		`strftime('%Y-%m-%d %H:%M:%f+02:00', 'now', ?2, '+2 hours')`,
		`strftime('%Y-%m-%dT%H:%M:%S,5Z', 'now', ?2)`,
		`strftime('%Y-%m-%dT%H:%M:%S+15:00', 'now', ?2, '+15 hours')`,
	}
	a := newApp(t)
	for _, spelling := range spellings {
		insert := `INSERT INTO outbox (aggregate_type, aggregate_id, type, payload, headers)
			VALUES ('reminder', ?1, ?3, '{}', json_object(?4, ` + spelling + `))`
		a.exec(insert, "kept "+spelling, "+1 hour", "Remind", "not_before")
		a.exec(insert, "cancelled "+spelling, "+1 hour", "Remind", "not_before")
		a.exec(insert, "cancelled "+spelling, "+0 hours", "Cancel", "outlog_supersedes")
	}

	c := a.config("deliver: { mail: { webhook: " + newReceiver(t).url + ", types: Remind } }\n")

	require.Zero(t, once(t, c).Targets[0].Delivered)

	pending, err := store.All(t.Context(), launch(t, c).reader, scanText,
		`SELECT substr(aggregate_id, 1, 4) FROM outlog_timers WHERE cancelled_at IS NULL`)
	require.NoError(t, err)
	require.Equal(t, slices.Repeat([]string{"kept"}, len(spellings)), pending)
}

func TestLeasedJobKeepsItsStartOverARestart(t *testing.T) {
	t.Parallel()
	const settings = "deliver: { reports: { pull: true } }\n"
	a := newApp(t)
	a.emit("leased", "Report", `{}`)
	s := launch(t, a.config(settings))
	s.workerRequest("?lease=1h", "")
	s.stop()
	stoppedAt := time.Now()

	s = launch(t, a.config(settings))
	s.awaitPageText("target/reports?state=running", "running <b>1</b>")
	running, err := admin.ListDeliveries(t.Context(), s.node.Store(), delivery.Page{Consumer: "reports", State: delivery.Waiting, Limit: 1})

	require.NoError(t, err)
	require.WithinRange(t, running[0].Since, stoppedAt.Add(-testkit.Limit), stoppedAt)
}
