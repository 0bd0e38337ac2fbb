package run

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/admin"
	"outlog/internal/base/human"
	"outlog/internal/base/platform"
	"outlog/internal/deliver/command"
	"outlog/internal/deliver/webhook"
	"outlog/internal/dev/testkit"
	"outlog/internal/service/notify"
	"outlog/internal/service/settings"
	"outlog/internal/upkeep/health"
	"outlog/node"
	"outlog/outbox"
	"outlog/store"
)

// day runs a day of health checks through the incidents and the pace, and calls sent for each message.
// state returns the reasons and the targets' progress at a second.
func day(state func(second int, now time.Time) ([]node.Reason, map[string]health.Progress), sent func(second int, what news, c health.Check), changed func(health.Change)) {
	start := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	incidents, p := health.NewIncidents(start, nil), newPace(false, start)
	for s := 0; s < 24*60*60; s += 5 {
		now := start.Add(time.Duration(s) * time.Second)
		list, targets := state(s, now)
		for _, change := range incidents.Update(now, list, targets) {
			changed(change)
		}
		c := health.Check{At: now, Reasons: list, Incidents: incidents.Open()}
		if what := p.due(c); p.allows(now, what) {
			p.tried(c, what, true)
			sent(s, what, c)
		}
	}
}

// TestPace runs a day of health checks for each pattern of trouble of a source. The first alarms come
// promptly, each new critical incident has one, and all other messages are rationed.
func TestPace(t *testing.T) {
	for name, c := range map[string]struct {
		broken        func(second int) bool
		critical      bool
		first         []int // seconds of the first messages
		alarms, total int
	}{
		"once":                  {func(s int) bool { return s >= 60 && s < 600 }, true, []int{70, 655}, 1, 2},
		"a blink":               {func(s int) bool { return s == 60 || s == 65 }, true, nil, 0, 0},
		"two blinks":            {func(s int) bool { return s == 60 || s == 600 }, true, nil, 0, 0},
		"every other one":       {func(s int) bool { return s/5%2 == 1 }, true, []int{15}, 1, 1},
		"every 3 min":           {func(s int) bool { return s/180%2 == 1 }, true, []int{190, 415, 550, 775, 910}, 240, 240 + burst + 23},
		"degraded, every 3 min": {func(s int) bool { return s/180%2 == 1 }, false, []int{190, 415, 550, 775, 910}, 1, 1 + burst + 23},
		"back for long":         {func(s int) bool { return s >= 60 && s < 90 || s >= 130 && s < 600 }, true, []int{70, 190, 655}, 2, 3},
		"never":                 {func(int) bool { return false }, true, nil, 0, 0},
	} {
		var told []int
		alarms := 0
		day(func(s int, now time.Time) (list []node.Reason, _ map[string]health.Progress) {
			if c.broken(s) {
				list = []node.Reason{{Component: "source app.db", Symptom: health.Unread, Severity: health.Problem, NotReady: c.critical, Since: &now}}
			}
			return list, nil
		}, func(s int, what news, _ health.Check) {
			if told = append(told, s); what == alarm {
				alarms++
			}
		}, func(health.Change) {})
		require.Len(t, told, c.total, name)
		require.Equal(t, c.alarms, alarms, name)
		require.Equal(t, c.first, told[:len(c.first)], name)
	}
}

// TestRandomIncidents: a target has outages, during which it is paused, loses its reason for a while, or
// has a dead event, and after which it needs time to catch up. Each outage is one incident with its true
// beginning and one alarm, and nothing ends or clears it before a delivery.
func TestRandomIncidents(t *testing.T) {
	for round := range uint64(20) {
		random := rand.New(rand.NewPCG(testkit.Seed(t), round))
		crm, withDead := health.Component("crm"), round%2 == 0
		var outages, begun []time.Time
		var success, hidden, caughtUp, born time.Time
		var down, paused bool
		alarms, ended := 0, 0
		day(func(s int, now time.Time) (list []node.Reason, _ map[string]health.Progress) {
			born = cmp.Or(born, now)
			began := now
			if down {
				began = outages[len(outages)-1]
			}
			switch n, stalled := random.IntN(400), now.Sub(began) > health.Patience; {
			case !down && n < 4 && s > 60 && s < 80_000:
				down, outages = true, append(outages, now)
			case stalled && !paused && (n < 8 || s > 80_000):
				down, caughtUp = false, now.Add(time.Duration(random.IntN(300))*time.Second)
			case stalled && (n == 10 || paused && (n < 30 || s > 80_000)):
				paused = !paused
			case stalled && n == 11: // a restart, or a worker that takes an event and dies
				hidden = now.Add(time.Duration(random.IntN(200)) * time.Second)
			}
			if !down {
				success, hidden = now, time.Time{}
			}
			switch {
			case paused || now.Before(hidden):
			case down && now.Sub(began) >= health.Patience:
				list = append(list, node.Reason{Component: crm, Symptom: health.Still, Severity: health.Problem, NotReady: true, Since: &began})
			case !down && now.Before(caughtUp):
				list = append(list, node.Reason{Component: crm, Symptom: health.Behind, Severity: health.Problem, Since: &now})
			}
			if withDead {
				list = append(list, node.Reason{Component: crm, Symptom: health.Dead, Severity: health.Problem, Since: &born})
			}
			return list, map[string]health.Progress{crm: {Success: success, Acknowledged: paused}}
		}, func(s int, what news, c health.Check) {
			if what == alarm && health.LevelOf(c.Reasons) == health.Critical {
				alarms++
			}
			require.False(t, what == allClear && (withDead || down && c.At.Sub(success) > health.Patience+5*time.Second), "an all-clear at second %d", s)
		}, func(c health.Change) {
			switch {
			case c.Kind == health.Dead:
				require.Zero(t, c.Ended)
			case c.Ended.IsZero():
				require.Equal(t, health.Stall, c.Kind)
				begun = append(begun, c.Since)
			default:
				require.True(t, success.After(c.Since))
				ended++
			}
		})
		require.Greater(t, len(outages), 20)
		require.Equal(t, outages, begun)
		require.Equal(t, []int{len(outages), len(outages)}, []int{alarms, ended})
	}
}

// TestFailedNotificationShows: a recipient that refuses an alarm is a problem. After the recovery
// the alarm is dropped and a warning remains, until a message gets through.
func TestFailedNotificationShows(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var broken, refuse atomic.Bool
		var sent atomic.Int64
		to := &notify.Recipient{Name: "pager", Send: func(context.Context, notify.Document) error {
			if refuse.Load() {
				return errors.New("answered 400 Bad Request\nthe body")
			}
			sent.Add(1)
			return nil
		}}
		n, err := node.Open(t.Context(), node.Options{Dir: t.TempDir(), NoBroker: true, Logger: slog.New(slog.DiscardHandler)})
		require.NoError(t, err)
		defer n.Close()
		n.AddReasons(func(context.Context) []node.Reason {
			if !broken.Load() {
				return nil
			}
			return []node.Reason{{Component: "source app.db", Symptom: health.Unread, Severity: health.Warning, NotReady: true}}
		})
		var parts sync.WaitGroup
		defer parts.Wait()
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		parts.Go(func() { require.NoError(t, n.Run(ctx)) })
		parts.Go(func() { Notify(ctx, n, to, "", false, slog.New(slog.DiscardHandler)) })
		after := func(d time.Duration) string {
			time.Sleep(d + time.Second)
			for _, r := range n.Health(ctx) {
				if r.Symptom == health.Unnotified {
					return r.Severity + " " + r.String()
				}
			}
			return ""
		}
		const text = " notify: the last notification to pager failed: answered 400 Bad Request"
		refuse.Store(true)
		broken.Store(true)
		require.Equal(t, health.Problem+text, after(20*time.Second))
		broken.Store(false)
		refuse.Store(false)
		require.Equal(t, health.Warning+text, after(10*time.Minute))
		require.Zero(t, sent.Load(), "neither the obsolete alarm nor an all-clear for it")
		broken.Store(true)
		require.Empty(t, after(20*time.Second))
		require.EqualValues(t, 1, sent.Load())
	})
}

// TestNotify: a dead letter is reported once, also when the node starts again and when
// the first try fails; and so is the end of it.
func TestNotify(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var mu sync.Mutex
		var got []string
		refuse := true
		to := &notify.Recipient{Name: "test", Send: func(_ context.Context, d notify.Document) error {
			mu.Lock()
			defer mu.Unlock()
			if refuse {
				refuse = false
				return errors.New("busy")
			}
			require.Contains(t, string(d.JSON), `"log":`)
			got = append(got, d.Text)
			return nil
		}}
		dir := t.TempDir()
		run := func(work func(n *node.Node)) {
			n, err := node.Open(t.Context(), node.Options{Dir: dir, NoBroker: true, Logger: slog.New(slog.DiscardHandler)})
			require.NoError(t, err)
			require.NoError(t, n.Handle(consumer.Options{Name: "mail", Start: consumer.Beginning, Routes: []consumer.Route{
				consumer.Apply("Placed", func(context.Context, *store.Tx, consumer.Event[int]) error {
					return consumer.Permanent(errors.New("no such address"))
				})}}))
			ctx, stop := context.WithCancel(t.Context())
			var parts sync.WaitGroup
			parts.Go(func() { require.NoError(t, n.Run(ctx)) })
			parts.Go(func() { Notify(ctx, n, to, "outlog.example", false, slog.New(slog.DiscardHandler)) })
			work(n)
			time.Sleep(5 * time.Minute)
			stop()
			parts.Wait()
			require.NoError(t, n.Close())
		}
		run(func(n *node.Node) {
			require.NoError(t, n.Update(t.Context(), func(tx *store.Tx) error {
				_, err := n.Append(t.Context(), tx, outbox.Event{AggregateType: "order", AggregateID: "1", Type: "Placed", Data: 1})
				return err
			}))
		})
		run(func(n *node.Node) {
			history, err := health.ReadHistory(t.Context(), n.Store(), 0, 100)
			require.NoError(t, err)
			require.Contains(t, fmt.Sprint(history), "mail has 1 dead event: ")
			require.NotContains(t, fmt.Sprint(history), "order/1", "the history may outlive the aggregate")
		})
		require.Len(t, got, 1)
		require.Contains(t, got[0], "There are dead events for mail.\n")
		require.Contains(t, got[0], "\nhttps://outlog.example/status/target/mail\n")
		run(func(n *node.Node) {
			require.NoError(t, n.Update(t.Context(), func(tx *store.Tx) error {
				_, err := tx.ExecContext(t.Context(), `DELETE FROM outlog_parked WHERE 1`)
				return err
			}))
		})
		run(func(*node.Node) {})
		require.Len(t, got, 2)
		require.Contains(t, got[1], admin.Well+"\n")
	})
}

// TestAlarmHasAnAbsoluteDirectory: its commands work wherever the reader pastes them.
func TestAlarmHasAnAbsoluteDirectory(t *testing.T) {
	t.Chdir(t.TempDir())
	synctest.Test(t, func(t *testing.T) {
		b := &box{t: t, dir: "data"}
		b.answers(0, consumer.Permanent(errors.New("refused")))
		b.start()
		defer b.stop()
		b.place(1, nil)
		_, messages := b.after(time.Minute)
		require.Equal(t, 1, messages)
		require.Contains(t, b.sent[0], "--dir "+human.Word(platform.Absolute("data"))+"`")
	})
}

// TestLastAlarm: a service whose data directory is deleted sends one alarm, which does not call the events safe.
func TestLastAlarm(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("Windows does not delete open files")
	}
	t.Parallel()
	got := make(chan message, 10)
	server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		var m message
		_ = json.NewDecoder(r.Body).Decode(&m)
		got <- m
	}))
	defer server.Close()
	c := newApp(t).config("notify: " + server.URL + "\ndeliver: { crm: { pull: true } }\n")
	r, err := Open(t.Context(), c, Options{Logger: slog.New(slog.DiscardHandler)})
	require.NoError(t, err)
	defer r.Close()
	err = r.Run(t.Context(), func(string) error { return os.Rename(c.Dir, c.Dir+".gone") })
	require.ErrorIs(t, err, store.ErrReplaced)
	require.Len(t, got, 1)
	m := <-got
	require.True(t, m.Alarm)
	require.Equal(t, "The database file is gone.", m.Summary)
	require.Contains(t, m.Text, "outlog is exiting.")
	require.NoDirExists(t, c.Dir)
}

// goVersion is a command that exists wherever the tests run.
var goVersion = &command.Command{Args: []string{"go", "version"}}

// TestSkippedAlarmIsNotSent: an alarm that notify_when drops is offered once, and again after a restart.
func TestSkippedAlarmIsNotSent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		for range 2 {
			to := notify.NewRecipient(&settings.Config{Notify: goVersion, NotifyWhen: ".alarms"}, webhook.Secret{})
			n, err := node.Open(t.Context(), node.Options{Dir: dir, NoBroker: true, Logger: slog.New(slog.DiscardHandler)})
			require.NoError(t, err)
			n.AddReasons(func(context.Context) []node.Reason {
				return []node.Reason{{Component: "source app.db", Symptom: health.Unread, Severity: health.Problem, NotReady: true}}
			})
			var log testkit.Lines
			var parts sync.WaitGroup
			ctx, stop := context.WithTimeout(t.Context(), 2*time.Minute)
			parts.Go(func() { require.NoError(t, n.Run(ctx)) })
			Notify(ctx, n, to, "", false, log.Logger())
			stop()
			parts.Wait()
			require.NoError(t, n.Close())
			require.Zero(t, log.With("notification sent"))
			require.Equal(t, 1, log.With("notification skipped"))
		}
	})
}

func TestNotifyWhenIsTried(t *testing.T) {
	a := newApp(t)
	for when, want := range map[string]string{
		".alarms": "it reads .alarms, which notifications", ".wel | not": "it reads .wel,", "any(.health[]; .notready)": "it reads .notready,",
		".well": "passes no sample alarm", ".summary | tonumber": "passes no sample alarm",
		".alarm # only": "", ".well | not": "", ".test | not": "", "any(.health[]; .lasting or .not_ready)": "", `.summary | test("crm")`: "",
	} {
		c := a.config("notify_when: '" + when + "'\ndeliver:\n  crm: { pull: true }\n")
		if want == "" {
			require.Empty(t, c.Warnings, when)
			continue
		}
		require.Len(t, c.Warnings, 1, when)
		require.Contains(t, c.Warnings[0], want)
	}
}

func TestAdviceNamesTheFailedExpression(t *testing.T) {
	for key, c := range map[string]*settings.Config{"notify_when": {NotifyWhen: "error"}, "notify_body": {NotifyBody: "error"}} {
		c.Notify = goVersion
		to := notify.NewRecipient(c, webhook.Secret{})
		err := post(t.Context(), to, message{})
		require.Error(t, err)
		require.Contains(t, (&sendFailure{at: time.Now(), err: err}).reasons(to.Name)[0].Advice, key)
	}
}
