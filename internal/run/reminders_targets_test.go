package run

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/admin"
	"outlog/internal/admin/serviceclient"
	"outlog/internal/dev/testkit"
	"outlog/internal/engine/delivery"
	"outlog/node"
	"outlog/store"
)

// reminderFixture is an application with reminders, whose targets all send to one receiver.
type reminderFixture struct {
	*app
	mail *receiver
}

func newReminderFixture(t *testing.T) *reminderFixture {
	t.Parallel()
	return &reminderFixture{app: newApp(t), mail: newReceiver(t)}
}

// configWithTargets returns a configuration. Each target is its name and its types, such as "mail [Note, Remind]".
func (f *reminderFixture) configWithTargets(targets ...string) *Config {
	text := "deliver:\n"
	for _, target := range targets {
		name, types, _ := strings.Cut(target, " ")
		text += fmt.Sprintf("  %s: { webhook: %s, types: %s }\n", name, f.mail.url, types)
	}
	return f.config(text)
}

func (f *reminderFixture) deploy(targets ...string) {
	f.t.Helper()
	config := f.configWithTargets(targets...)
	once(f.t, config)
	require.Empty(f.t, verifyFindings(f.t, config.Dir))
}

func (f *reminderFixture) remindIn(delay time.Duration, order string) {
	f.emitWith(order, "Remind", strconv.Quote(order), notBefore(time.Now().Add(delay)))
}

func (f *reminderFixture) remindTomorrow(order string) { f.remindIn(24*time.Hour, order) }

func (f *reminderFixture) operate(action func(context.Context, *store.DB) error) {
	f.t.Helper()
	require.NoError(f.t, (&damageFixture{t: f.t, dir: f.dir}).operate(action))
}

func (f *reminderFixture) execInLog(statement string) {
	f.operate(func(ctx context.Context, db *store.DB) error {
		return db.Update(ctx, func(tx *store.Tx) error {
			_, err := tx.ExecContext(ctx, statement)
			return err
		})
	})
}

// reminderOf selects an order's first event at a target, or at all targets if that is "".
func (f *reminderFixture) reminderOf(db *store.DB, order, target string) admin.Selector {
	events, _, err := admin.Explain(f.t.Context(), db.Engine(), "order/"+order)
	require.NoError(f.t, err)
	return admin.Selector{EventID: events[0].EventID, Consumer: target}
}

func (f *reminderFixture) discard(order, target string) {
	f.operate(func(ctx context.Context, db *store.DB) error {
		_, err := admin.Discard(ctx, db.Engine(), f.reminderOf(db, order, target), "test")
		return err
	})
}

func (f *reminderFixture) pause(target string) {
	f.operate(func(ctx context.Context, db *store.DB) error {
		_, err := admin.Pause(ctx, db.Engine(), target, "")
		return err
	})
}

func (f *reminderFixture) resume(target string) {
	f.operate(func(ctx context.Context, db *store.DB) error {
		_, err := admin.Resume(ctx, db.Engine(), target, "")
		return err
	})
}

func (f *reminderFixture) remove(target string) (result admin.RemoveResult) {
	f.operate(func(ctx context.Context, db *store.DB) (err error) {
		result, err = admin.Remove(ctx, db.Engine(), target)
		return err
	})
	return result
}

// arrived returns the payloads that have arrived since the last call.
func (f *reminderFixture) arrived() (payloads []string) {
	for _, payload := range f.mail.next(f.t, len(f.mail.got)) {
		payloads = append(payloads, strings.Trim(payload, `"`))
	}
	return payloads
}

// arrivesTomorrow deploys targets, ends all delays at the first of them, and returns what arrives.
func (f *reminderFixture) arrivesTomorrow(targets ...string) []string {
	r, err := Open(f.t.Context(), f.configWithTargets(targets...), Options{Once: true, Logger: slog.New(slog.DiscardHandler)})
	require.NoError(f.t, err)
	require.NoError(f.t, errors.Join(r.ReleaseDelayed(f.t.Context(), 48*time.Hour), r.Close()))
	f.deploy(targets...)
	return f.arrived()
}

// newFixtureWithOverdueReminder has the paused target mail, which has not sent the reminder "overdue".
func newFixtureWithOverdueReminder(t *testing.T, types string) *reminderFixture {
	f := newReminderFixture(t)
	f.deploy("mail " + types)
	f.pause("mail")
	f.remindIn(-time.Minute, "overdue")
	f.deploy("mail " + types)
	return f
}

func (f *reminderFixture) reload(s *runningService, targets ...string) serviceclient.ReloadResult {
	result, err := s.Reload(f.t.Context(), func() (*Config, error) { return f.configWithTargets(targets...), nil })
	require.NoError(f.t, err)
	return result
}

// TestRandomDeploymentsKeepReminders renames, removes and restores targets and moves a type between them, while
// reminders are booked, superseded and discarded.
func TestRandomDeploymentsKeepReminders(t *testing.T) {
	testkit.OnlyInCI(t)
	f := newReminderFixture(t)
	random := rand.New(rand.NewPCG(testkit.Seed(t), 0))
	names := []string{"a", "b", "c", "d"}
	pending := map[string]bool{}
	stored := map[string]bool{}
	takePending := func() string {
		order := slices.Sorted(maps.Keys(pending))[random.IntN(len(pending))]
		delete(pending, order)
		return order
	}

	for round := range testkit.Sized(5, 80) {
		for i := range 3 {
			order := fmt.Sprint(round, "-", i)
			f.remindTomorrow(order)
			pending[order] = true
		}
		f.emitWith(takePending(), "Cancel", `{}`, supersedesAt(time.Now()))

		random.Shuffle(len(names), func(i, j int) { names[i], names[j] = names[j], names[i] })
		f.deploy(names[0]+" Remind", names[1]+" Note")
		stored[names[0]] = true
		stored[names[1]] = true

		f.discard(takePending(), "")
		if stored[names[2]] && random.IntN(2) == 0 {
			f.remove(names[2])
			delete(stored, names[2])
		}
		if random.IntN(3) == 0 {
			f.operate(pruneAll)
		}
	}

	require.Empty(t, f.arrived(), "no reminder is due yet")
	require.ElementsMatch(t, slices.Collect(maps.Keys(pending)), f.arrivesTomorrow(names[0]+" Remind"))
}

func TestReminderBlocksNothing(t *testing.T) {
	f := newReminderFixture(t)
	f.remindTomorrow("1")
	f.emit("1", "Note", `"password reset"`)

	f.deploy("mail '*'")

	require.Equal(t, []string{"password reset"}, f.arrived())
	require.Equal(t, []string{"1"}, f.arrivesTomorrow("mail '*'"))
}

func TestLostDataDirectoryLosesAndRevivesNoReminder(t *testing.T) {
	f := newReminderFixture(t)
	for _, order := range []string{"pending", "superseded", "discarded"} {
		f.remindTomorrow(order)
	}
	f.emit("pending", "Note", `"delivered"`)
	f.emitWith("superseded", "Cancel", `{}`, supersedesAt(time.Now()))
	f.emit("last", "Other", `{}`)
	f.deploy("mail [Note, Remind]")
	f.discard("discarded", "")
	f.deploy("mail [Note, Remind]")
	require.Equal(t, []string{"delivered"}, f.arrived())

	require.NoError(t, os.RemoveAll(f.configWithTargets("mail Remind").Dir))

	require.Equal(t, []string{"pending"}, f.arrivesTomorrow("mail [Note, Remind]"))
}

func TestReminderPrecedesACancellationThatCameTooLate(t *testing.T) {
	f := newReminderFixture(t)
	f.remindIn(-time.Hour, "1")
	f.emitWith("1", "Cancel", `"cancelled"`, supersedesAt(time.Now()))

	f.deploy("mail '*'")

	require.Equal(t, []string{"1", "cancelled"}, f.arrived())
}

// The target mail loses the type of a pending reminder, which becomes due before the type returns.
func TestReminderOfALostType(t *testing.T) {
	testkit.OnlyInCI(t)
	cases := []struct {
		name              string
		before, meanwhile []string
		wantMeanwhile     int // deliveries
		isKept            bool
	}{
		{name: "no other target", meanwhile: []string{"mail Note"}, isKept: true},
		{name: "an archive", before: []string{"archive '*'"}, meanwhile: []string{"mail Note", "archive '*'"}, wantMeanwhile: 1, isKept: true},
		{name: "a new archive", meanwhile: []string{"mail Note", "archive '*'"}, wantMeanwhile: 1, isKept: true},
		{name: "a target that had it too", before: []string{"sms Remind"}, meanwhile: []string{"mail Note", "sms Remind"}, wantMeanwhile: 1, isKept: true},
		{name: "a new target that skips it", meanwhile: []string{"mail Note", "sms Remind, from: now"}, isKept: true},
		{name: "a new target", meanwhile: []string{"mail Note", "sms Remind"}, wantMeanwhile: 1},
		{name: "a target that gains it", before: []string{"sms Other"}, meanwhile: []string{"mail Note", "sms Remind"}, wantMeanwhile: 1},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			f := newReminderFixture(t)
			original := append([]string{"mail [Note, Remind]"}, c.before...)
			f.remindTomorrow("1")
			f.deploy(original...)

			f.deploy(c.meanwhile...)
			require.Len(t, f.arrivesTomorrow(c.meanwhile...), c.wantMeanwhile)
			f.deploy(original...)

			if c.isKept {
				require.Equal(t, []string{"1"}, f.arrived())
			} else {
				require.Empty(t, f.arrived())
			}
		})
	}
}

func TestTargetFromNowSkipsEarlierReminders(t *testing.T) {
	testkit.OnlyInCI(t)
	f := newReminderFixture(t)
	f.remindTomorrow("earlier")
	f.deploy("archive Note")
	targets := []string{"archive Note", "mail Remind, from: now"}
	f.deploy(targets...)
	f.remindTomorrow("later")
	f.deploy(targets...)

	f.operate(func(ctx context.Context, db *store.DB) error {
		backlogs := map[string]*delivery.Backlog{"mail": {}, delivery.NoConsumer: {}}
		err := delivery.ReadTimers(ctx, db.Reader(), backlogs)
		require.EqualValues(t, 1, backlogs["mail"].Scheduled)
		require.EqualValues(t, 1, backlogs[delivery.NoConsumer].Scheduled)
		return err
	})
	require.Equal(t, []string{"later"}, f.arrivesTomorrow(targets...))

	// No other target has taken the earlier one, so it is held.
	f.operate(func(ctx context.Context, db *store.DB) error {
		_, err := admin.Retry(ctx, db.Engine(), admin.Selector{Consumer: "mail"}, "")
		return err
	})
	f.deploy(targets...)
	require.Equal(t, []string{"earlier"}, f.arrived())
}

func TestReminderBehindAnInvalidRowKeepsItsRow(t *testing.T) {
	testkit.OnlyInCI(t)
	f := newReminderFixture(t)
	f.emit("1", "Note", `{"cut off":`)
	f.remindTomorrow("1")
	f.emit("last", "Other", `{}`)
	f.deploy("mail [Note, Remind]")

	f.exec(`UPDATE outbox SET payload = '"corrected"' WHERE type = 'Note'`)
	f.operate(func(ctx context.Context, db *store.DB) error {
		_, err := admin.Retry(ctx, db.Engine(), admin.Selector{All: true}, "")
		return err
	})
	f.deploy("mail [Note, Remind]")
	require.Equal(t, []string{"corrected"}, f.arrived())

	require.NoError(t, os.RemoveAll(f.configWithTargets("mail Remind").Dir))
	require.Equal(t, []string{"1"}, f.arrivesTomorrow("mail [Note, Remind]"))
}

func TestRecoveryKnowsOfAReminderWithoutARow(t *testing.T) {
	testkit.OnlyInCI(t)
	f := newReminderFixture(t)
	hasEventsWithoutRows := func() bool {
		f.deploy("mail Remind")
		return ReadPreconditions(node.DatabasePath(f.configWithTargets("mail Remind").Dir)).HasEventsWithoutRows
	}
	f.emit("first", "Other", `{}`)
	f.remindTomorrow("1")
	require.False(t, hasEventsWithoutRows())

	// The application's file is restored from before the reminder.
	f.exec(`DELETE FROM outbox; DELETE FROM sqlite_sequence`)
	f.emit("other", "Other", `{}`)
	require.True(t, hasEventsWithoutRows())

	require.Equal(t, []string{"1"}, f.arrivesTomorrow("mail Remind"))
	require.False(t, hasEventsWithoutRows())
}

func TestRemovalCountsTheRemindersThatNoTargetTakes(t *testing.T) {
	testkit.OnlyInCI(t)
	f := newReminderFixture(t)
	f.remindTomorrow("1")
	f.deploy("mail Remind", "sms Remind", "crm Note")
	f.deploy("crm Note")

	require.Zero(t, f.remove("mail").Untaken)
	require.EqualValues(t, 1, f.remove("sms").Untaken)
}
