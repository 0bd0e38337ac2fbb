package run

import (
	"net/http"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/deliver/document"
	"outlog/internal/deliver/webhook"
	"outlog/internal/dev/testkit"
	"outlog/internal/run/check"
)

const renamedMail = "email Remind, formerly: mail"

func TestFormerlyKeepsTheTarget(t *testing.T) {
	f := newReminderFixture(t)
	f.mail.answer(func(document.Event) int { return http.StatusUnprocessableEntity })
	f.emit("1", "Remind", `"dead"`)
	f.deploy("mail Remind, attempts: 1")
	f.mail.answer(nil)
	f.pause("mail")
	f.emit("2", "Remind", `"waiting"`)
	f.deploy("mail Remind")

	for _, target := range []string{renamedMail, "mail Remind"} {
		config := f.configWithTargets(target)
		summary := once(t, config).Targets[0]

		require.EqualValues(t, 1, summary.Waiting, target)
		require.EqualValues(t, 1, summary.Dead, target)
		require.Empty(t, f.arrived(), "it is still paused")
		require.Empty(t, verifyFindings(t, config.Dir))
	}
}

func TestFormerly(t *testing.T) {
	testkit.OnlyWhole(t)
	t.Parallel()

	t.Run("going back repeats nothing", func(t *testing.T) {
		f := newReminderFixture(t)
		f.remindTomorrow("pending")
		f.deploy("mail Remind")
		f.remindIn(-time.Minute, "due")
		f.deploy(renamedMail)

		require.Equal(t, []string{"due", "pending"}, f.arrivesTomorrow("mail Remind"))
	})

	t.Run("recovers the reminders of a target that has left earlier", func(t *testing.T) {
		f := newReminderFixture(t)
		f.deploy("mail Remind", "crm Note")
		f.remindIn(-time.Minute, "overdue")
		f.deploy("crm Note")

		f.deploy(renamedMail, "crm Note")

		require.Equal(t, []string{"overdue"}, f.arrived())
	})

	t.Run("check and reload report a rename", func(t *testing.T) {
		f := newFixtureWithOverdueReminder(t, "Remind")
		s := launch(t, f.configWithTargets("mail Remind"))

		report, err := check.Config(t.Context(), f.configWithTargets(renamedMail).Config)
		require.NoError(t, err)
		result := f.reload(s, renamedMail)

		require.Equal(t, "mail", report.Targets[0].RenamedFrom)
		require.Empty(t, report.RemovedTargets)
		require.Equal(t, map[string]string{"email": "mail"}, result.RenamedFrom)
		require.Empty(t, result.Added)
		require.Empty(t, result.Removed)
		require.Empty(t, result.Warnings)
	})

	t.Run("the secret is the same before and after", func(t *testing.T) {
		f := newReminderFixture(t)
		f.deploy("mail Remind")
		config := f.configWithTargets(renamedMail)
		want, err := webhook.GeneratedSecret(config.Dir, "mail")
		require.NoError(t, err)
		_, err = webhook.GeneratedSecret(config.Dir, "email") // An earlier target of that name has left this.
		require.NoError(t, err)

		owner, err := SecretOwner(t.Context(), config.Dir, nil, config.Targets[0])
		require.NoError(t, err)
		require.Equal(t, "mail", owner)
		s := launch(t, config)

		got, err := s.keys.revealSecret("email")
		require.NoError(t, err)
		require.Equal(t, want.Reveal(), got)
		require.NotContains(t, s.logged.String(), "secret was replaced")
	})

	t.Run("the start warns of an unknown former name", func(t *testing.T) {
		f := newReminderFixture(t)
		f.deploy("mail Remind", "sms Note")

		s := launch(t, f.configWithTargets(renamedMail, "text Note, formerly: smss"))

		require.Contains(t, s.logged.String(), "none named smss has run")
		require.NotContains(t, s.logged.String(), "none named mail")
	})

	t.Run("a worker acknowledges its lease under the old name", func(t *testing.T) {
		f := newReminderFixture(t)
		f.emit("1", "Report", `1`)
		f.emit("1", "Report", `2`)
		s := launch(t, f.config("deliver: { reports: { pull: true } }\n"))
		leased := s.workerRequest("?lease=1h", "")

		require.NoError(t, s.reloadTo(f.config("deliver: { jobs: { pull: true, formerly: reports } }\n")))
		s.workerRequest("/ack", leased.receipts())

		require.Equal(t, "2", string(s.workerRequest("", "").Events[0].Payload))
	})

	t.Run("after a failed write, the target continues under its old name", func(t *testing.T) {
		f := newReminderFixture(t)
		f.deploy("mail Remind")
		f.execInLog(`CREATE TRIGGER refuse BEFORE UPDATE OF name ON outlog_consumers BEGIN SELECT RAISE(ABORT, 'refused'); END`)
		s := launch(t, f.configWithTargets("mail Remind"))

		require.ErrorContains(t, s.reloadTo(f.configWithTargets(renamedMail)), "refused")
		f.emit("1", "Remind", `"later"`)

		require.Equal(t, []string{`"later"`}, f.mail.next(t, 1))
		require.Equal(t, []string{"mail"}, s.targets.Names())
	})

	t.Run("a rolling deployment catches up on a new type", func(t *testing.T) {
		f := newReminderFixture(t)
		f.emit("1", "Remind", `"old type"`)
		f.emit("2", "Note", `"new type"`)
		f.deploy("mail Remind")
		config := f.configWithTargets("email [Note, Remind], formerly: mail")
		since := time.Now().Add(-time.Hour)
		require.NoError(t, writeJSON(overlapPath(config.Dir), overlapTimes{"email": {"Note": since, "Remind": since}}))

		launch(t, config)

		require.Equal(t, []string{`"old type"`, `"new type"`}, f.mail.next(t, 2))
	})

	t.Run("names that do not fit the log are reported", func(t *testing.T) {
		f := newReminderFixture(t)
		f.deploy("mail Remind", "sms Note")
		s := launch(t, f.configWithTargets(renamedMail, "sms Note"))

		require.ErrorContains(t, s.reloadTo(f.configWithTargets("mail Note", "email Remind")), "two names of one renamed target")
		require.Regexp(t, "none named smss has run", f.reload(s, "text Note, formerly: smss").Warnings)
	})
}

func TestInvalidFormerly(t *testing.T) {
	for targets, want := range map[string]string{
		"a: { pull: true, formerly: a }":                                 "must be the target's previous name",
		"a: { pull: true, formerly: relay }":                             "must be the target's previous name",
		"a: { pull: true, formerly: b }, b: { pull: true }":              "deliver.b takes some of the same types",
		"a: { pull: true, formerly: c }, b: { pull: true, formerly: c }": "deliver.a takes some of the same types",
	} {
		path := filepath.Join(t.TempDir(), FileName)
		require.NoError(t, os.WriteFile(path, []byte("database: app.db\ndeliver: { "+targets+" }\n"), 0o600))

		_, err := Read(path)

		require.ErrorContains(t, err, want, targets)
	}
}
