package run

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/http"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/deliver/document"
	"outlog/internal/dev/testkit"
	"outlog/internal/engine/deploy"
	"outlog/internal/health"
	"outlog/internal/run/check"
	"outlog/store"
)

// leftBacklog returns the number of events for which health warns that a removed target has not sent them.
func (f *reminderFixture) leftBacklog() (unsent int) {
	f.operate(func(ctx context.Context, db *store.DB) error {
		effects, err := deploy.Outstanding(ctx, db.Reader())
		for _, effect := range effects {
			unsent += int(effect.Events)
		}
		return err
	})
	return unsent
}

// TestReplacedTargetHandsItsBacklogOver splits a target that has a random backlog.
func TestReplacedTargetHandsItsBacklogOver(t *testing.T) {
	testkit.OnlyWhole(t)
	t.Parallel()

	for i, successors := range [][]string{
		{"notes Note, formerly: mail", "reminders Remind, formerly: mail"},
		{"notes 'N*', formerly: mail, from: beginning", "reminders 'R*', formerly: mail, from: now"},
	} {
		t.Run(fmt.Sprint(successors), func(t *testing.T) {
			f := newReminderFixture(t)
			random := rand.New(rand.NewPCG(testkit.Seed(t), uint64(i)))
			var emitted, arrived []string
			emitAndDeploy := func(targets ...string) {
				for range 20 {
					order, payload := fmt.Sprint(random.IntN(6)), fmt.Sprint(len(emitted))
					emitted = append(emitted, payload)
					if random.IntN(4) == 0 {
						f.emitWith(order, "Remind", strconv.Quote(payload), notBefore(time.Now().Add(-time.Minute)))
					} else {
						f.emit(order, "Note", strconv.Quote(payload))
					}
				}
				f.deploy(targets...)
				arrived = append(arrived, f.arrived()...)
			}

			emitAndDeploy("mail '*'")
			f.pause("mail")
			emitAndDeploy("mail '*'")
			emitAndDeploy(successors...)
			require.ElementsMatch(t, emitted[:20], arrived, "the pause has moved along")

			f.resume("notes")
			f.resume("reminders")
			emitAndDeploy(successors...)
			require.ElementsMatch(t, emitted, arrived)
			require.Zero(t, f.leftBacklog())
		})
	}
}

func TestLeftBacklog(t *testing.T) {
	testkit.OnlyWhole(t)
	t.Parallel()
	setup := func(t *testing.T) *reminderFixture {
		f := newReminderFixture(t)
		f.mail.answer(func(document.Event) int { return http.StatusInternalServerError })
		f.emit("1", "Note", `"failing"`)
		f.remindTomorrow("pending")
		f.deploy("mail '*', backoff: 1h..2h")
		return f
	}

	for _, target := range []string{"email '*'", "email '*', from: now", "sms Remind"} {
		t.Run("degrades health next to "+target, func(t *testing.T) {
			s := launch(t, setup(t).configWithTargets(target))

			reason := s.awaitSymptom(health.SymptomBacklogLeft)

			require.Equal(t, health.Degraded, reason.Level())
			require.Contains(t, reason.Detail, "keeps 1 waiting event")
			require.Contains(t, s.logged.String(), reason.Detail)
		})
	}

	t.Run("check says that it stays", func(t *testing.T) {
		report, err := check.Config(t.Context(), setup(t).configWithTargets("email '*'").Config)

		require.NoError(t, err)
		require.Regexp(t, "mail is no longer configured, and keeps 1 waiting event.*formerly", report.Warnings)
	})
}

// TestSplitByWhen replaces a target that has no backlog by two.
func TestSplitByWhen(t *testing.T) {
	testkit.OnlyWhole(t)
	f := newReminderFixture(t)
	f.remindTomorrow("a pending one")
	f.deploy("mail '*'")
	f.remindIn(-time.Minute, "overdue")
	f.remindIn(-time.Minute, "also overdue")
	f.emit("1", "Note", `"written while stopped"`)
	halves := []string{`first '*', when: '.payload < "n"'`, `second '*', when: '.payload >= "n"'`}

	f.deploy(halves...)

	require.ElementsMatch(t, []string{"overdue", "also overdue", "written while stopped"}, f.arrived())
	require.Zero(t, f.leftBacklog())
	require.EqualValues(t, 3, f.remove("mail").Undelivered, "those since the change")
	require.Equal(t, []string{"a pending one"}, f.arrivesTomorrow(halves...))
}
