package released

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/broker"
	"outlog/internal/admin"
	"outlog/internal/dev/testkit"
	"outlog/mirror"
	"outlog/node"
	"outlog/outbox"
)

// The directories "timers", "timers-run" and "timers-site" have a reminder in each state, as its aggregate is named;
// see everyReminder in ./write. After the upgrade, each test moves one, cancels one, and sends one early.

func TestProgramsRemindersSurviveTheUpgrade(t *testing.T) {
	const token = "a-token-of-sixteen-characters"

	eachVersionWith(t, "timers", func(t *testing.T, version string) {
		original := readOriginalState(t, version, "timers")
		n, _ := runApp(t, node.Options{Dir: unpack(t, version, "timers"), Now: original.clock.now, NATS: broker.NATS{Listen: "127.0.0.1:0", Token: token}})
		require.NoError(t, n.Broker().WaitUp(testkit.Limited(t)))
		m, _ := runApp(t, node.Options{
			Dir: unpack(t, version, "timers-mirror"), Now: original.clock.now, Mirror: mirror.Options{Log: n.Log().ID()},
			NATS: broker.NATS{URL: "nats://outlog:" + token + "@" + n.Broker().Listening()},
		})
		appliedBefore := ifTimers(version, "blocking/1 cancelled/1 early/1 last/1", "cancelled/2 early/1 last/1")
		cancelled := ifTimers(version, " pending/1", " pending/2") // A reminder outside the log has no version.
		unblocked := ifTimers(version, " blocking/2", " blocking/1 blocking/2")
		requireEffects := func(want string) {
			t.Helper()
			for _, each := range []*node.Node{n, m} {
				requireEventuallyApplied(t, each, appliedBefore+" "+want)
			}
		}

		original.clock.ahead.Store(int64(time.Hour))
		requireEffects("overdue/1")

		change := func(aggregate string, delay time.Duration) outbox.Event {
			event := outbox.Event{AggregateType: "order", AggregateID: aggregate, Type: "Changed", Data: Fact{}, Supersedes: true}
			if delay > 0 {
				event.NotBefore = original.clock.now().Add(delay)
			}
			return event
		}
		_, err := AppendAll(t.Context(), n, change("pending", 0), change("moved", time.Hour))
		require.NoError(t, err)
		requireEffects("overdue/1" + cancelled)

		blocking := query[string](t, n, `SELECT event_id FROM outlog_timers WHERE aggregate_id = 'blocking'`)
		_, err = admin.Retry(t.Context(), n.Store().Engine(), admin.Selector{EventID: blocking}, "")
		require.NoError(t, err)
		requireEffects("overdue/1" + cancelled + unblocked)

		original.clock.ahead.Store(int64(2 * outbox.MaxDelay))
		drain(t, n)
		requireEffects("overdue/1" + cancelled + unblocked + ifTimers(version, " moved/1", " moved/3"))
		requireWhole(t, n, original)
	})
}

// requireEventuallyApplied waits until each consumer of an App has had exactly the events in want, such as "early/1".
func requireEventuallyApplied(t *testing.T, n *node.Node, want string) {
	t.Helper()
	const selectHandled = `
		SELECT coalesce(group_concat(aggregate || '/' || version, ' ' ORDER BY aggregate, n), '') FROM (
			SELECT n, aggregate, version FROM effects WHERE consumer = ?1
			UNION ALL SELECT n, aggregate, version FROM calls WHERE ?1 = 'mail')`

	sorted := strings.Join(slices.Sorted(strings.FieldsSeq(want)), " ")
	for _, name := range []string{Stock, Audit, Mail} {
		for began := time.Now(); time.Since(began) < testkit.Limit; time.Sleep(10 * time.Millisecond) {
			if len(query[string](t, n, selectHandled, name)) >= len(sorted) {
				break
			}
		}
		require.Equal(t, sorted, query[string](t, n, selectHandled, name), name)
	}
}

// keepRemindersPending migrates the log, and lets the reminders of next year wait although the test runs years later.
func keepRemindersPending(in Installation) {
	in.migrateRunLog()
	in.Exec(logFile, `UPDATE outlog_timers SET due_at = ? WHERE aggregate_id <> 'overdue'`, time.Now().Add(time.Hour).UnixMicro())
}

// changeReminders moves, cancels and sends a stored reminder, and requires what then arrives at a target.
func changeReminders(in Installation, version string, receiver *Receiver, target, flags string) {
	const insert = `
		INSERT INTO outbox (aggregate_type, aggregate_id, type, payload, headers)
		VALUES ('order', ?, 'Reminded', json_object('name', ?), json_patch(json_object('outlog_supersedes', unixepoch()), ?))`

	in.Until("the overdue reminder has arrived", receiver.Has(target, "overdue-1"))
	in.Exec("app.db", insert, "pending", "pending-2", `{}`)
	in.Exec("app.db", insert, "moved", "moved-3", `{"not_before":"`+time.Now().Add(time.Second).UTC().Format(time.RFC3339)+`"}`)
	in.Do("retry " + reminderOf(in, "blocking") + flags)
	in.Emit("Reminded", "cancelled-3")

	want := []string{"overdue-1", "pending-2", "moved-3", "blocking-1", "cancelled-3"}
	if !hasTimers(version) {
		want = append(want, "blocking-2")
	}
	in.Until("the target has caught up", receiver.Has(target, want...))
	got := namesAt(receiver, target)
	require.ElementsMatch(in.T, want, got)
	if !hasTimers(version) {
		require.Less(in.T, slices.Index(got, "blocking-1"), slices.Index(got, "blocking-2"))
	}
}

// reminderOf returns the id of an aggregate's reminder in a migrated log.
func reminderOf(in Installation, aggregate string) string {
	db := in.Open(logFile)
	defer db.Close()
	return queryTexts(in.T, db, `SELECT event_id FROM outlog_timers WHERE aggregate_id = ?`, aggregate)[0]
}

func namesAt(receiver *Receiver, target string) (names []string) {
	for _, arrival := range receiver.Arrivals() {
		if arrival.Target == target {
			names = append(names, arrival.Name())
		}
	}
	return names
}

func TestRunsRemindersSurviveTheUpgrade(t *testing.T) {
	eachVersionWith(t, "timers-run", func(t *testing.T, version string) {
		receiver := NewReceiver(t, nil)
		in := currentInstallation(t, unpack(t, version, "timers-run")).Sending(receiver)
		stayInPlace(t, in)
		keepRemindersPending(in)

		in.Exec(logFile, `UPDATE outlog_timers SET due_at = ? WHERE aggregate_id = 'blocking'`, time.Now().Add(48*time.Hour).UnixMicro())
		const blocked = "crm has events that will wait for more than a day behind a reminder"
		require.Equal(t, !hasTimers(version), strings.Contains(in.Do("status"), blocked))

		service := in.Start("run")
		changeReminders(in, version, receiver, "crm", "")

		// The paused target has read none of them.
		in.Do("resume audit")
		want := append(namesAt(receiver, "crm"), "cancelled-2", "early-1", "last-1")
		if hasTimers(version) {
			want = append(want, "blocking-2")
		}
		in.Until("audit has caught up", receiver.Has("audit", want...))
		service.Stop()
		require.ElementsMatch(t, want, namesAt(receiver, "audit"))
		require.NotContains(t, in.Do("status"), blocked)
		require.NotContains(t, in.Do("explain order/pending"), "`when`")
		in.Do("verify")
	})
}

func TestSitesRemindersSurviveTheUpgrade(t *testing.T) {
	testkit.OnlyInCI(t)
	eachVersionWith(t, "timers-site", func(t *testing.T, version string) {
		f := NewFleet(currentInstallation(t, unpack(t, version, "timers-site")))
		stayInPlace(t, f.Installation)
		keepRemindersPending(f.Installation)

		headquarters, site := f.StartHeadquarters(), f.StartSite()
		changeReminders(f.Installation, version, f.Receiver, "webhook", " --dir app.db")

		site.Stop()
		headquarters.Stop()
		f.Do("verify --dir app.db")
	})
}

func TestUpgradeNamesTheTypesThatHaveWaited(t *testing.T) {
	testkit.OnlyInCI(t)
	const warning = "as these did before the upgrade: Reminded behind Reminded;"
	output := func(t *testing.T, in Installation, args ...string) string {
		cmd := in.command(args...)
		cmd.Stderr = nil
		text, err := cmd.CombinedOutput()
		require.NoError(t, err, "%s", text)
		return string(text)
	}

	t.Run("an event behind a reminder", func(t *testing.T) {
		t.Parallel()
		in := currentInstallation(t, unpack(t, lastWithoutTimers, "timers-run")).Sending(NewReceiver(t, nil))
		require.Contains(t, output(t, in, "check"), warning)
		require.NotContains(t, output(t, in, "check"), "which it does not take")
		require.Contains(t, output(t, in, "run", "--once"), warning)
		require.Contains(t, output(t, in, "check"), warning)

		in.Emit("Reminded", "new-1")
		in.Do("run --once")
		require.NotContains(t, output(t, in, "run", "--once"), warning, "only the upgrade's start warns")
	})

	t.Run("reminders that were only moved and cancelled", func(t *testing.T) {
		t.Parallel()
		in := currentInstallation(t, unpack(t, lastWithoutTimers, "rollback")).Sending(NewReceiver(t, nil))
		require.NoError(t, os.Remove(filepath.Join(in.Dir, logFile+".overlap")))
		require.NotContains(t, output(t, in, "check"), "before the upgrade")
	})

	t.Run("reminders that would stay behind", func(t *testing.T) {
		t.Parallel()
		in := currentInstallation(t, unpack(t, lastWithoutTimers, "timers-run")).Sending(NewReceiver(t, nil))
		in.Write("outlog.yaml", TypesConfig("erp: Reminded", "audit: Reminded"))
		require.Contains(t, output(t, in, "check"), "crm has 4 reminders of type Reminded, which it does not take")

		in.Write("outlog.yaml", TypesConfig("erp formerly crm: Reminded", "audit: Reminded"))
		require.NotContains(t, output(t, in, "check"), "which it does not take")
	})
}

func TestRetrySendsAStoredReminderThatIsSetAside(t *testing.T) {
	testkit.OnlyInCI(t)
	t.Parallel()
	receiver := NewReceiver(t, nil)
	in := currentInstallation(t, unpack(t, lastWithoutTimers, "types")).Sending(receiver)
	keepRemindersPending(in)

	in.Do("retry " + reminderOf(in, "reminder"))
	in.Start("run")

	in.Until("the reminder has arrived", receiver.Has("crm", "reminder-1"))
}
