package run

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/admin"
	"outlog/internal/dev/testkit"
	"outlog/internal/engine/consumerstate"
	"outlog/internal/maintenance/delivery"
	"outlog/internal/maintenance/health"
	"outlog/internal/service/check"
	"outlog/store"
)

// bookings is an application with reminders, whose targets all send to one receiver.
type bookings struct {
	*app
	mail *receiver
}

func newBookings(t *testing.T) *bookings {
	t.Parallel()
	return &bookings{app: newApp(t), mail: newReceiver(t)}
}

// release returns a configuration. Each target is its name and its types, such as "mail [Note, Remind]".
func (b *bookings) release(targets ...string) *Config {
	text := "deliver:\n"
	for _, target := range targets {
		name, types, _ := strings.Cut(target, " ")
		text += fmt.Sprintf("  %s: { webhook: %s, types: %s }\n", name, b.mail.url, types)
	}
	return b.config(text)
}

func (b *bookings) deploy(targets ...string) {
	b.t.Helper()
	config := b.release(targets...)
	once(b.t, config)
	require.Empty(b.t, verified(b.t, config.Dir))
}

func (b *bookings) remindIn(delay time.Duration, order string) {
	b.emitWith(order, "Remind", strconv.Quote(order), notBefore(time.Now().Add(delay)))
}

func (b *bookings) remindTomorrow(order string) { b.remindIn(24*time.Hour, order) }

func (b *bookings) operate(action func(context.Context, *store.DB) error) {
	b.t.Helper()
	require.NoError(b.t, (&shop{t: b.t, dir: b.dir}).operate(action))
}

func (b *bookings) execInLog(statement string) {
	b.operate(func(ctx context.Context, db *store.DB) error {
		return db.Update(ctx, func(tx *store.Tx) error {
			_, err := tx.ExecContext(ctx, statement)
			return err
		})
	})
}

// reminderOf selects an order's first event at a target, or at all targets if that is "".
func (b *bookings) reminderOf(db *store.DB, order, target string) admin.Selector {
	events, _, err := admin.Explain(b.t.Context(), db, "order/"+order)
	require.NoError(b.t, err)
	return admin.Selector{EventID: events[0].EventID, Consumer: target}
}

func (b *bookings) discard(order, target string) {
	b.operate(func(ctx context.Context, db *store.DB) error {
		_, err := admin.Discard(ctx, db, b.reminderOf(db, order, target), "test")
		return err
	})
}

func (b *bookings) retry(order string) {
	b.operate(func(ctx context.Context, db *store.DB) error {
		_, err := admin.Redrive(ctx, db, b.reminderOf(db, order, ""), "")
		return err
	})
}

func (b *bookings) pause(target string) {
	b.operate(func(ctx context.Context, db *store.DB) error {
		_, err := admin.Pause(ctx, db, target, "")
		return err
	})
}

func (b *bookings) remove(target string) (result admin.RemoveResult) {
	b.operate(func(ctx context.Context, db *store.DB) (err error) {
		result, err = admin.Remove(ctx, db, target)
		return err
	})
	return result
}

// arrived returns the payloads that have arrived since the last call.
func (b *bookings) arrived() (payloads []string) {
	for _, payload := range b.mail.next(b.t, len(b.mail.got)) {
		payloads = append(payloads, strings.Trim(payload, `"`))
	}
	return payloads
}

// arrivesTomorrow deploys targets, ends all delays at the first of them, and returns what arrives.
func (b *bookings) arrivesTomorrow(targets ...string) []string {
	r, err := Open(b.t.Context(), b.release(targets...), Options{Once: true, Logger: slog.New(slog.DiscardHandler)})
	require.NoError(b.t, err)
	require.NoError(b.t, errors.Join(r.ReleaseDelayed(b.t.Context(), 48*time.Hour), r.Close()))
	b.deploy(targets...)
	return b.arrived()
}

// TestRandomDeploymentsKeepReminders renames, removes and restores targets and moves a type between them, while
// reminders are booked, superseded and discarded.
func TestRandomDeploymentsKeepReminders(t *testing.T) {
	b := newBookings(t)
	random := rand.New(rand.NewPCG(testkit.Seed(t), 0))
	names := []string{"a", "b", "c", "d"}
	pending := map[string]bool{}
	stored := map[string]bool{}
	takePending := func() string {
		order := slices.Sorted(maps.Keys(pending))[random.IntN(len(pending))]
		delete(pending, order)
		return order
	}

	for round := range testkit.Sized(10, 80) {
		for i := range 3 {
			order := fmt.Sprint(round, "-", i)
			b.remindTomorrow(order)
			pending[order] = true
		}
		b.emitWith(takePending(), "Cancel", `{}`, supersedesAt(time.Now()))

		random.Shuffle(len(names), func(i, j int) { names[i], names[j] = names[j], names[i] })
		b.deploy(names[0]+" Remind", names[1]+" Note")
		stored[names[0]] = true
		stored[names[1]] = true

		b.discard(takePending(), "")
		if stored[names[2]] && random.IntN(2) == 0 {
			require.Zero(t, b.remove(names[2]).Stranded)
			delete(stored, names[2])
		}
		if random.IntN(3) == 0 {
			b.operate(pruneAll)
		}
	}

	require.Empty(t, b.arrived(), "no reminder is due yet")
	require.ElementsMatch(t, slices.Collect(maps.Keys(pending)), b.arrivesTomorrow(names[0]+" Remind"))
}

func TestGainedReminders(t *testing.T) {
	t.Parallel()

	t.Run("a late type brings its reminders and the events behind them", func(t *testing.T) {
		b := newBookings(t)
		b.remindIn(-time.Hour, "past")
		b.remindTomorrow("pending")
		b.emit("pending", "Remind", `"behind it"`)
		b.deploy("mail Note")

		require.Equal(t, []string{"pending", "behind it"}, b.arrivesTomorrow("mail [Note, Remind]"))
	})

	t.Run("an explicit from gains nothing", func(t *testing.T) {
		b := newBookings(t)
		b.remindTomorrow("pending")
		b.deploy("mail Remind")

		require.Empty(t, b.arrivesTomorrow("email Remind, from: now"))
	})

	t.Run("an overdue reminder is sent once over several renames", func(t *testing.T) {
		b := newBookings(t)
		b.deploy("mail Remind")
		b.pause("mail")
		b.remindIn(-time.Minute, "overdue")
		b.deploy("mail Remind")

		b.deploy("email Remind")
		b.deploy("post Remind")
		b.remove("email")
		b.deploy("letter Remind")

		require.Equal(t, []string{"overdue"}, b.arrived())
	})

	t.Run("a peer's delivery does not stand for an overdue reminder", func(t *testing.T) {
		b := newBookings(t)
		b.deploy("mail Remind", "watch Remind")
		b.pause("mail")
		b.remindIn(-time.Minute, "overdue")
		b.deploy("mail Remind", "watch Remind")
		b.arrived()

		b.deploy("email Remind", "watch Remind")

		require.Equal(t, []string{"overdue"}, b.arrived())
	})

	t.Run("a target that is added next to a paused one is only its peer", func(t *testing.T) {
		b := newBookings(t)
		b.deploy("mail Remind")
		b.pause("mail")
		b.remindIn(-time.Minute, "overdue")
		b.deploy("mail Remind")
		b.deploy("mail Remind", "watch Remind")
		b.arrived()

		b.deploy("email Remind", "watch Remind")

		require.Equal(t, []string{"overdue"}, b.arrived())
	})

	t.Run("a reminder that has failed for hours survives a rename", func(t *testing.T) {
		b := newBookings(t)
		b.remindIn(-3*time.Hour, "failing")
		broken := httptest.NewServer(http.NotFoundHandler())
		defer broken.Close()
		once(t, b.config("deliver: { mail: { webhook: "+broken.URL+" }, watch: { webhook: "+b.mail.url+" } }\n"))
		b.arrived()

		b.deploy("email Remind", "watch Remind")

		require.Equal(t, []string{"failing"}, b.arrived())
	})

	t.Run("a new target does not get what a successor has sent", func(t *testing.T) {
		b := newBookings(t)
		b.deploy("mail Remind", "sms Note")
		b.pause("mail")
		b.remindIn(-time.Minute, "overdue")
		b.deploy("mail Remind", "sms Note")

		b.deploy("mail Note", "sms Remind")
		b.deploy("mail Note", "sms Remind", "watch Remind")

		require.Equal(t, []string{"overdue"}, b.arrived())
	})

	t.Run("the successor of a removed only target repeats nothing", func(t *testing.T) {
		b := newBookings(t)
		b.remindTomorrow("pending")
		b.emit("other", "Remind", `"sent"`)
		b.deploy("mail Remind")

		require.EqualValues(t, 1, b.remove("mail").Stranded)
		b.operate(pruneAll)

		require.Equal(t, []string{"sent", "pending"}, b.arrivesTomorrow("email Remind"))
	})

	t.Run("a delivered one is listed", func(t *testing.T) {
		b := newBookings(t)
		b.remindTomorrow("pending")
		b.deploy("mail Remind")
		b.arrivesTomorrow("email Remind")

		b.operate(func(ctx context.Context, db *store.DB) error {
			list, err := admin.ListDeliveries(ctx, db, delivery.Page{Consumer: "email", State: delivery.Delivered, Limit: 10})
			require.Len(t, list, 1)
			return err
		})
	})

	t.Run("check and reload count them", func(t *testing.T) {
		b := newBookings(t)
		b.remindTomorrow("pending")
		b.deploy("mail Remind")
		s := launch(t, b.release("mail Remind"))
		renamed := b.release("email Remind")

		report, err := check.Config(t.Context(), renamed.Config)
		require.NoError(t, err)
		result, err := s.Reload(t.Context(), func() (*Config, error) { return renamed, nil })
		require.NoError(t, err)

		require.EqualValues(t, 1, report.Targets[0].Gained)
		require.Zero(t, report.Targets[0].Missed)
		require.Equal(t, map[string]int64{"email": 1}, result.Gained)
		require.Empty(t, result.Warnings)
	})
}

func TestOperatorsDecisionsFollowReminders(t *testing.T) {
	t.Parallel()

	t.Run("a discard at one target follows only that target", func(t *testing.T) {
		b := newBookings(t)
		b.remindTomorrow("no-mail")
		b.remindTomorrow("no-sms")
		b.deploy("mail Remind", "sms Remind")

		b.discard("no-mail", "mail")
		b.discard("no-sms", "sms")

		require.Equal(t, []string{"no-sms"}, b.arrivesTomorrow("email Remind", "sms Remind"))
	})

	t.Run("discarding a set-aside copy cancels nothing", func(t *testing.T) {
		b := newBookings(t)
		b.remindTomorrow("pending")
		b.deploy("mail Remind")
		b.deploy("mail Note", "sms Remind")

		b.discard("pending", "mail")
		b.deploy("mail Remind", "sms Note")
		b.discard("pending", "sms")
		b.remove("sms")

		require.Equal(t, []string{"pending"}, b.arrivesTomorrow("email Remind"))
	})

	t.Run("a reminder that was sent early is not repeated", func(t *testing.T) {
		b := newBookings(t)
		b.remindTomorrow("early")
		b.deploy("mail Remind")

		b.retry("early")
		b.deploy("mail Remind")
		b.remove("mail")

		require.Equal(t, []string{"early"}, b.arrivesTomorrow("email Remind"))
	})

	t.Run("a copy for a rollback does not undo a discard", func(t *testing.T) {
		b := newBookings(t)
		b.remindTomorrow("discarded")
		b.deploy("mail Remind")
		b.deploy("email Remind")
		b.discard("discarded", "email")

		require.Empty(t, b.arrivesTomorrow("watch Remind", "email Remind"))
	})

	t.Run("a discard at one of two predecessors waits for an operator", func(t *testing.T) {
		b := newBookings(t)
		b.remindTomorrow("disputed")
		b.deploy("mail Remind", "sms Remind")
		b.discard("disputed", "sms")

		require.EqualValues(t, 1, once(t, b.release("email Remind")).Targets[0].Dead)

		b.retry("disputed")
		b.deploy("email Remind")
		require.Equal(t, []string{"disputed"}, b.arrived())
	})

	t.Run("a retry sends a moved reminder once", func(t *testing.T) {
		b := newBookings(t)
		b.remindTomorrow("moved")
		b.deploy("mail Remind")
		b.deploy("mail Note", "sms Remind")

		b.retry("moved")
		b.deploy("mail Note", "sms Remind")

		require.Equal(t, []string{"moved"}, b.arrived())
	})

	t.Run("a discard says that it is too late for the new target", func(t *testing.T) {
		b := newBookings(t)
		b.deploy("mail Remind", "sms Note")
		b.pause("mail")
		b.pause("sms")
		b.remindIn(-time.Minute, "overdue")
		b.deploy("mail Remind", "sms Note")
		b.deploy("mail Note", "sms Remind")

		b.operate(func(ctx context.Context, db *store.DB) error {
			result, err := admin.Discard(ctx, db, b.reminderOf(db, "overdue", ""), "test")
			require.Contains(t, fmt.Sprint(result.Warnings), "sms still gets the event")
			return err
		})
	})

	t.Run("a reset outlasts its target", func(t *testing.T) {
		b := newBookings(t)
		b.remindTomorrow("skipped")
		b.deploy("mail Remind")

		b.operate(func(ctx context.Context, db *store.DB) error {
			return db.Update(ctx, func(tx *store.Tx) error {
				_, err := consumer.RequestReset(ctx, tx, "mail", consumer.ResetRequest{To: "now"}, tx.Now())
				return err
			})
		})
		b.deploy("mail Remind")
		b.remove("mail")

		require.Empty(t, b.arrivesTomorrow("email Remind"))
	})
}

func TestInterruptedGain(t *testing.T) {
	t.Parallel()
	const reminders = 510 // more than one transaction parks

	// setup fails the deployment of a target at the last reminder.
	setup := func(t *testing.T, target string) *bookings {
		b := newBookings(t)
		b.deploy("mail Note")
		b.exec(`WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < ?)
			INSERT INTO outbox (aggregate_type, aggregate_id, type, payload, headers)
			SELECT 'order', i, 'Remind', '{}', json_object('not_before', unixepoch('now', '+1 day')) FROM n`, reminders)
		b.deploy("mail Note")

		b.execInLog(fmt.Sprintf(`CREATE TRIGGER interrupt BEFORE INSERT ON outlog_parked WHEN NEW.aggregate_id = '%d'
			BEGIN SELECT RAISE(ABORT, 'interrupted'); END`, reminders))
		r, err := Open(t.Context(), b.release(target), Options{Once: true, Logger: slog.New(slog.DiscardHandler)})
		require.NoError(t, err)
		_, err = r.Once(t.Context())
		require.ErrorContains(t, errors.Join(err, r.Close()), "interrupted")
		b.execInLog(`DROP TRIGGER interrupt`)
		return b
	}

	t.Run("resumes, and keeps the events that were imported meanwhile", func(t *testing.T) {
		b := setup(t, "email Remind")
		b.emit("other", "Remind", `"meanwhile"`)
		b.deploy("mail Note")

		require.EqualValues(t, reminders, once(t, b.release("email Remind")).Targets[0].Waiting)
		require.Equal(t, []string{"meanwhile"}, b.arrived())
	})

	t.Run("is undone by going back", func(t *testing.T) {
		b := setup(t, "mail [Note, Remind]")

		require.Zero(t, once(t, b.release("mail Note")).Targets[0].Waiting)
	})
}

func TestLeftReminders(t *testing.T) {
	t.Parallel()
	setup := func(t *testing.T) *bookings {
		b := newBookings(t)
		b.remindTomorrow("pending")
		b.deploy("mail Remind")
		return b
	}

	t.Run("stranded ones degrade health", func(t *testing.T) {
		b := setup(t)

		reason := launch(t, b.release("email Remind, from: now")).has(health.SymptomRemindersLeft)

		require.Equal(t, health.Degraded, reason.Level())
		require.Contains(t, reason.Detail, "1 delayed event of type Remind that no configured target will send")
		require.Contains(t, reason.Advice, "outlog targets remove mail")
	})

	t.Run("those of a moved type are only a note", func(t *testing.T) {
		b := setup(t)

		s := launch(t, b.release("mail Note", "sms Remind"))

		require.Contains(t, s.has(health.SymptomRemindersLeft).Detail, "sms has them")
		require.Equal(t, health.OK, health.WorstLevel(currentHealth(t, s.node)))
	})

	t.Run("copies are not called spare before the new target has started", func(t *testing.T) {
		setup(t).operate(func(ctx context.Context, db *store.DB) error {
			counts, err := consumerstate.CountLeftReminders(ctx, db, consumerstate.TargetTypes{"email": {"Remind"}})
			require.NoError(t, err)

			reasons, err := health.AddLeftReminders(ctx, db.Reader(), &health.Facts{}, counts)
			require.Contains(t, reasons[0].Advice, "keep them until")
			return err
		})
	})

	t.Run("check counts those of a removed type", func(t *testing.T) {
		report, err := check.Config(t.Context(), setup(t).release("mail Note").Config)

		require.NoError(t, err)
		require.Contains(t, report.Targets[0].StartText, "sets aside 1 delayed event")
	})

	t.Run("a removal names the target that has them", func(t *testing.T) {
		b := setup(t)
		b.deploy("email Remind")

		result := b.remove("mail")

		require.Equal(t, []string{"email"}, result.CoveredBy)
		require.Zero(t, result.Stranded)
	})

	t.Run("an overtaken one waits for an operator", func(t *testing.T) {
		b := newBookings(t)
		b.remindTomorrow("overtaken")
		b.emit("overtaken", "Note", `"newer"`)
		b.deploy("mail Note")
		const withBothTypes = "mail [Note, Remind]"

		require.Equal(t, []string{"newer"}, b.arrivesTomorrow(withBothTypes))
		s := launch(t, b.release(withBothTypes))
		require.Contains(t, s.has(health.SymptomRemindersOvertaken).Advice, "outlog retry --target mail")
		require.Equal(t, health.Degraded, health.WorstLevel(currentHealth(t, s.node)))
		s.stop()

		b.retry("overtaken")
		require.Equal(t, []string{"overtaken"}, b.arrivesTomorrow(withBothTypes))
	})
}
