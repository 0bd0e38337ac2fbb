package notify

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/admin"
	"outlog/internal/dev/dbtemplate"
	"outlog/internal/dev/testkit"
	"outlog/internal/engine/parked"
	"outlog/internal/health"
	"outlog/internal/health/rules"
	"outlog/node"
	"outlog/outbox"
	"outlog/store"
)

// nodeFixture is a node in virtual time with one target, crm, and a recipient of notifications.
type nodeFixture struct {
	*node.Node
	t        *testing.T
	dir      string
	limit    health.Limit
	answer   atomic.Pointer[func(context.Context) error]
	errorOf  sync.Map // by an event's data; it takes precedence over answer
	stop     func()
	restored bool

	mu       sync.Mutex
	sent     []string
	messages []Message

	aggregates atomic.Int64 // how many appendToNewAggregate has made
}

// The data of events that the target of a nodeFixture always accepts, and that it skips as a when does.
const accepted, skipped = -1, -2

func newNodeFixture(t *testing.T, limit health.Limit) *nodeFixture {
	f := &nodeFixture{t: t, dir: t.TempDir(), limit: limit}
	f.setAnswer(0, nil)
	f.start()
	t.Cleanup(func() { f.stop() })
	return f
}

func (f *nodeFixture) setAnswer(after time.Duration, err error) {
	f.answer.Store(new(func(ctx context.Context) error {
		select {
		case <-time.After(after):
			return err
		case <-ctx.Done():
			return ctx.Err()
		}
	}))
}

func (f *nodeFixture) start() {
	require.NoError(f.t, os.MkdirAll(f.dir, 0o700))
	template, err := dbtemplate.CreateIfMissing(f.t.Context(), node.DatabasePath(f.dir))
	require.NoError(f.t, err)
	nodeOpts := node.Options{Dir: f.dir, NoBroker: true, Synchronous: "NORMAL", Logger: slog.New(slog.DiscardHandler)}
	nodeOpts.Engine.Template = template
	n, err := node.Open(f.t.Context(), nodeOpts)
	require.NoError(f.t, err)
	require.NoError(f.t, n.Handle(consumer.Options{Name: "crm", Start: consumer.Beginning, Poll: time.Second, MaxAttempts: 1000, BackoffMax: time.Minute, HandlerTimeout: time.Hour, Routes: []consumer.Route{
		consumer.Do("Placed", func(ctx context.Context, e consumer.Event[int]) error {
			if e.Data == accepted {
				return nil
			}
			if e.Data == skipped {
				time.Sleep(rules.CheckInterval) // so that a check finds it unread
				consumer.Report(ctx, consumer.Response{Skipped: true})
				return nil
			}
			if err, ok := f.errorOf.Load(e.Data); ok {
				return err.(error)
			}
			return (*f.answer.Load())(ctx)
		})}}))
	n.Engine().Watch().SetLimits(func(string) health.Limit { return f.limit })
	ctx, cancel := context.WithCancel(context.Background())
	opts := Options{NeedsAllClear: f.restored, Logger: slog.New(slog.DiscardHandler)}
	var parts sync.WaitGroup
	parts.Go(func() { _ = n.Run(ctx) })
	parts.Go(func() {
		Run(ctx, n.Engine(), &Recipient{Name: "pager", Send: func(_ context.Context, d Document) error {
			f.mu.Lock()
			defer f.mu.Unlock()
			f.sent = append(f.sent, d.Message.Text)
			f.messages = append(f.messages, Message{})
			return json.Unmarshal(d.JSON, &f.messages[len(f.messages)-1])
		}}, opts)
	})
	f.Node, f.stop = n, func() {
		cancel()
		parts.Wait()
		require.NoError(f.t, n.Close())
	}
}

func (f *nodeFixture) place(events int, headers map[string]string) {
	require.NoError(f.t, f.Update(f.t.Context(), func(tx *store.Tx) (err error) {
		for i := 0; i < events && err == nil; i++ {
			_, err = f.Append(f.t.Context(), tx, outbox.Event{AggregateType: "order", AggregateID: "1", Type: "Placed", Data: i, Headers: headers})
		}
		return err
	}))
}

// stateAfter lets time pass, and returns the reasons as text and the number of messages.
func (f *nodeFixture) stateAfter(d time.Duration) (reasons string, messages int) {
	time.Sleep(d)
	f.mu.Lock()
	defer f.mu.Unlock()
	return fmt.Sprint(f.Health(f.t.Context())), len(f.sent)
}

func (f *nodeFixture) history(what string) []health.HistoryEntry {
	list, err := health.ReadHistory(f.t.Context(), f.Store().Engine(), 0, 100)
	require.NoError(f.t, err)
	return slices.DeleteFunc(list, func(h health.HistoryEntry) bool { return h.Kind != what })
}

func TestStallIsAlarmedWithinAMinute(t *testing.T) {
	for name, failure := range map[string]error{
		"outage":     consumer.Outage(errors.New("no connection")),
		"refusal":    errors.New("500 Internal Server Error"),
		"throttling": consumer.Throttled(errors.New("429 Too Many Requests"), time.Second),
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				const aggregates = 7
				f := newNodeFixture(t, health.Limit{})
				f.setAnswer(0, failure)
				for i := range aggregates {
					f.appendToNewAggregate("Placed", i)
				}

				_, messages := f.stateAfter(time.Minute)
				require.Equal(t, 1, messages)
			})
		})
	}
}

// TestIncidentOutlivesPauseAndRestart, and has its true duration.
func TestIncidentOutlivesPauseAndRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, began := newNodeFixture(t, health.Limit{MaxDelay: time.Minute}), time.Now()
		f.setAnswer(0, consumer.Outage(errors.New("no connection")))
		f.place(3, nil)
		_, messages := f.stateAfter(time.Minute)
		require.Equal(t, 1, messages)
		f.stop()
		f.start()
		time.Sleep(2 * time.Minute)
		_, err := admin.Pause(t.Context(), f.Store().Engine(), "crm", "until morning")
		require.NoError(t, err)
		reasons, messages := f.stateAfter(10 * time.Minute)
		require.Contains(t, reasons, "the incident is acknowledged")
		require.Equal(t, "Deliveries to crm are paused.", health.Headline(f.Health(t.Context())))
		require.Equal(t, 1, messages)
		require.Empty(t, f.history("recovered"))

		f.setAnswer(0, nil)
		_, err = admin.Resume(t.Context(), f.Store().Engine(), "crm", "")
		require.NoError(t, err)
		reasons, messages = f.stateAfter(2 * time.Minute)
		require.Equal(t, "[]", reasons)
		require.Equal(t, 2, messages)
		require.Len(t, f.history("trouble"), 1)
		require.WithinDuration(t, began, f.history("trouble")[0].At, time.Second)
		require.WithinDuration(t, began.Add(13*time.Minute), f.history("recovered")[0].At, 6*time.Second)
	})
}

// TestRetryEndsNoIncident: the incident of a dead event lasts until that event is delivered, although
// others are delivered meanwhile, and although outlog restarts.
func TestRetryEndsNoIncident(t *testing.T) {
	testkit.OnlyInCI(t)
	synctest.Test(t, func(t *testing.T) {
		f := newNodeFixture(t, health.Limit{})
		f.setAnswer(0, consumer.Permanent(errors.New("refused")))
		f.place(1, nil)
		_, messages := f.stateAfter(time.Minute)
		require.Equal(t, 1, messages)

		f.setAnswer(0, errors.New("refused"))
		_, err := admin.Redrive(t.Context(), f.Store().Engine(), admin.Selector{Consumer: "crm"}, "")
		require.NoError(t, err)
		time.Sleep(time.Minute)
		require.NoError(t, f.Update(t.Context(), func(tx *store.Tx) error {
			_, err := f.Append(t.Context(), tx, outbox.Event{AggregateType: "order", AggregateID: "2", Type: "Placed", Data: accepted})
			return err
		}))
		time.Sleep(30 * time.Second)
		f.stop()
		f.start()
		reasons, messages := f.stateAfter(150 * time.Second)
		require.Empty(t, f.history("recovered"))
		require.Equal(t, 1, messages)
		require.Contains(t, reasons, "crm has not finished the events of the incident")

		f.setAnswer(0, nil)
		reasons, _ = f.stateAfter(30 * time.Minute)
		require.Equal(t, "[]", reasons)
		require.Len(t, f.history("recovered"), len(f.history("trouble")))
		texts := f.messageTexts()
		require.Contains(t, texts[len(texts)-1], health.HealthyHeadline)
	})
}

// TestDelayBeyondTheLimitIsDegraded: a target that delivers is degraded beyond its limit, with its trend. A wait for not_before is no delay.
func TestDelayBeyondTheLimitIsDegraded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newNodeFixture(t, health.Limit{MaxDelay: 2 * time.Minute})
		f.setAnswer(4*time.Second, nil)
		f.place(1, map[string]string{outbox.NotBefore: time.Now().Add(5 * time.Minute).UTC().Format(time.RFC3339)})
		reasons, messages := f.stateAfter(6 * time.Minute)
		require.Equal(t, "[]", reasons)
		require.Zero(t, messages)

		f.place(100, nil)
		reasons, _ = f.stateAfter(110 * time.Second)
		require.Equal(t, "[]", reasons)
		reasons, messages = f.stateAfter(70 * time.Second)
		require.Regexp(t, `crm is 3m behind and is catching up: its last attempt took 4s; 5\d events are waiting`, reasons)
		require.Equal(t, 1, messages)
		status, err := admin.ReadStatus(t.Context(), f.Store().Engine())
		require.NoError(t, err)
		require.InDelta(t, 180, status.Consumers[0].DelaySeconds, 1)
		f.place(100, nil)
		reasons, _ = f.stateAfter(20 * time.Second)
		require.Contains(t, reasons, "is not catching up")

		reasons, messages = f.stateAfter(15 * time.Minute)
		require.Equal(t, "[]", reasons)
		require.Equal(t, 2, messages)
		require.Equal(t, health.Degraded, f.history("trouble")[0].Incident.Level)
		minutes, err := parked.ReadMinutes(t.Context(), f.Store().Reader(), "crm", time.Time{}, time.Now())
		require.NoError(t, err)
		require.True(t, slices.ContainsFunc(minutes, func(m parked.Minute) bool { return m.Delay > 8*time.Minute }))
	})
}

// TestMaxDelayReplacesTheStall for a target whose workers come rarely.
func TestMaxDelayReplacesTheStall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newNodeFixture(t, health.Limit{MaxDelay: 4 * time.Minute, Patient: true})
		f.setAnswer(0, consumer.Outage(errors.New("no worker")))
		f.place(1, nil)
		_, messages := f.stateAfter(3 * time.Minute)
		require.Zero(t, messages)
		reasons, messages := f.stateAfter(90 * time.Second)
		require.Contains(t, reasons, "behind")
		require.Equal(t, 1, messages)
		require.Empty(t, f.NotReady(t.Context()))
	})
}

// TestOnlyAStuckHealthCheckCountsAsHung: a receiver that is down is no reason for a restart, but a health check that does not end is.
func TestOnlyAStuckHealthCheckCountsAsHung(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newNodeFixture(t, health.Limit{})
		f.setAnswer(0, consumer.Outage(errors.New("no connection")))
		f.place(3, nil)
		time.Sleep(10 * time.Minute)
		require.Empty(t, f.Engine().Watch().Hung(time.Now()))
		release := make(chan struct{})
		f.Engine().AddCheck(func(context.Context) []node.Reason { <-release; return nil })
		time.Sleep(health.HungAfter + 10*time.Second)
		require.Contains(t, f.Engine().Watch().Hung(time.Now()), "no health check has ended")
		close(release)
		time.Sleep(10 * time.Second)
		require.Empty(t, f.Engine().Watch().Hung(time.Now()))
	})
}

// messageKinds returns the kinds of the messages so far.
func (f *nodeFixture) messageKinds() (kinds []rules.MessageKind) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, m := range f.messages {
		kinds = append(kinds, m.Kind)
	}
	return kinds
}

func (f *nodeFixture) messageTexts() []string {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Clone(f.sent)
}

func (f *nodeFixture) restart() {
	f.stop()
	f.start()
}

// TestRestoredLogSendsAnAllClear, because it knows nothing of the alarm that has led to its restore.
func TestRestoredLogSendsAnAllClear(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newNodeFixture(t, health.Limit{})
		f.restored = true
		f.restart()
		time.Sleep(10 * time.Second)
		f.restored = false
		f.restart()
		time.Sleep(10 * time.Minute)
		require.Equal(t, []rules.MessageKind{rules.AllClear}, f.messageKinds())
	})
}

// TestCrashLoop has one alarm and no heartbeat. A kill is a stop after which the saved state is that from before it.
func TestCrashLoop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newNodeFixture(t, health.Limit{})
		for restarts := range 12 {
			check, _ := f.Engine().Watch().Next(t.Context())
			require.Equal(t, restarts == 0, health.AllowsHeartbeat(check))
			time.Sleep(3 * time.Second)
			var saved string
			require.NoError(t, f.Store().Reader().QueryRow(`SELECT state FROM outlog_health`).Scan(&saved))
			f.stop()
			f.editLog(`UPDATE outlog_health SET state = ?`, saved)
			f.start()
		}
		require.Equal(t, []rules.MessageKind{rules.Alarm}, f.messageKinds())
		require.Contains(t, f.messageTexts()[0], "times in a row")
		time.Sleep(3 * time.Minute)
		require.Equal(t, []rules.MessageKind{rules.Alarm, rules.AllClear}, f.messageKinds())
		check, _ := f.Engine().Watch().Next(t.Context())
		require.True(t, health.AllowsHeartbeat(check))
	})
}

// editLog changes the log of a stopped nodeFixture.
func (f *nodeFixture) editLog(statement string, args ...any) {
	db, err := store.Open(f.t.Context(), store.Options{Path: node.DatabasePath(f.dir)})
	require.NoError(f.t, err)
	require.NoError(f.t, db.Update(f.t.Context(), func(tx *store.Tx) error {
		_, err := tx.ExecContext(f.t.Context(), statement, args...)
		return err
	}))
	require.NoError(f.t, db.Close())
}

// TestOutageOutlastsItsSavedState: with a state that is missing, as after an upgrade, or unreadable, the history's
// entries carry the incident on.
func TestOutageOutlastsItsSavedState(t *testing.T) {
	testkit.OnlyWhole(t)
	for _, loss := range []string{`DELETE FROM outlog_health WHERE id = 1`, `UPDATE outlog_health SET state = '{'`} {
		synctest.Test(t, func(t *testing.T) {
			f := newNodeFixture(t, health.Limit{})
			f.setAnswer(0, consumer.Outage(errors.New("no connection")))
			f.place(3, nil)
			time.Sleep(time.Minute)
			f.stop()
			f.editLog(loss)
			f.start()
			time.Sleep(5 * time.Minute)
			require.Equal(t, []rules.MessageKind{rules.Alarm}, f.messageKinds())
			f.setAnswer(0, nil)
			time.Sleep(5 * time.Minute)
			require.Equal(t, []rules.MessageKind{rules.Alarm, rules.AllClear}, f.messageKinds())
			require.Len(t, f.history("trouble"), 1)
			require.Len(t, f.history("recovered"), 1)
		})
	}
}

// TestHealthyLogWritesNothing once it has survived its first minute.
func TestHealthyLogWritesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newNodeFixture(t, health.Limit{})
		f.place(3, nil)
		time.Sleep(3 * time.Minute)
		commits, stop := f.Store().Engine().SubscribeAll()
		defer stop()
		time.Sleep(30 * time.Minute)
		require.Empty(t, commits)
	})
}

// TestRandomOutages runs a real node through outages, slow jobs, restarts and checks that do not end. Its ledger
// knows only what the receiver did: each lasting outage has one alarm, each all-clear follows the last of its
// events, and healthy times have no message.
func TestRandomOutages(t *testing.T) {
	testkit.OnlyInCI(t)
	for round := range uint64(testkit.Sized(1, 3)) {
		synctest.Test(t, func(t *testing.T) {
			sim := &incidentSimulation{nodeFixture: newNodeFixture(t, health.Limit{}), random: rand.New(rand.NewPCG(testkit.Seed(t), round))}
			sim.injectSlowChecks()
			for range testkit.Sized(1, rules.FlapThreshold-1) {
				sim.healthy()
				sim.outage()
			}
			sim.healthy()
		})
	}
}

type incidentSimulation struct {
	*nodeFixture
	random            *rand.Rand
	placed, delivered atomic.Int64
	slow              atomic.Bool
}

// injectSlowChecks makes the checks of this process run out of time while sim.slow is set.
func (sim *incidentSimulation) injectSlowChecks() {
	sim.Engine().AddCheck(func(ctx context.Context) []node.Reason {
		if sim.slow.Load() {
			<-ctx.Done()
		}
		return nil
	})
}

// acceptWithDelay makes the receiver take a while for each event.
func (sim *incidentSimulation) acceptWithDelay(after time.Duration) {
	sim.answer.Store(new(func(context.Context) error {
		time.Sleep(after)
		sim.delivered.Add(1)
		return nil
	}))
}

// runWithFaults places an event now and then, with random faults in between.
func (sim *incidentSimulation) runWithFaults(steps int, every time.Duration, restarts bool) {
	for range steps {
		require.NoError(sim.t, sim.Update(sim.t.Context(), func(tx *store.Tx) error {
			_, err := sim.Append(sim.t.Context(), tx, outbox.Event{AggregateType: "order", AggregateID: fmt.Sprint(sim.placed.Add(1) % 5), Type: "Placed", Data: 1})
			return err
		}))
		roll := sim.random.IntN(10)
		if roll == 0 && restarts {
			sim.restart()
			sim.injectSlowChecks()
		}
		sim.slow.Store(roll == 1)
		time.Sleep(min(every, 12*time.Second))
		sim.slow.Store(false)
		time.Sleep(every - min(every, 12*time.Second) + time.Duration(sim.random.IntN(5000))*time.Millisecond)
	}
}

func (sim *incidentSimulation) healthy() {
	before := sim.messageKinds()
	sim.acceptWithDelay(0)
	sim.runWithFaults(10, 15*time.Second, true)
	job := time.Duration(40+sim.random.IntN(200)) * time.Second
	sim.acceptWithDelay(job)
	sim.runWithFaults(6, job, false)
	time.Sleep(job)
	require.Equal(sim.t, before, sim.messageKinds())
}

func (sim *incidentSimulation) outage() {
	want := append(sim.messageKinds(), rules.Alarm)
	no := errors.New("no")
	sim.setAnswer(0, []error{consumer.Outage(no), no, consumer.Throttled(no, 20*time.Second)}[sim.random.IntN(3)])
	sim.runWithFaults(10+sim.random.IntN(30), 15*time.Second, true)
	require.Equal(sim.t, want, sim.messageKinds())

	sim.acceptWithDelay(time.Duration(sim.random.IntN(20)) * time.Second)
	for sim.delivered.Load() < sim.placed.Load() {
		require.NotContains(sim.t, sim.messageKinds()[len(want):], rules.AllClear)
		time.Sleep(time.Second)
	}
	time.Sleep(rules.SettleTime + 3*rules.CheckInterval)
	after := slices.DeleteFunc(sim.messageKinds()[len(want):], func(k rules.MessageKind) bool { return k == rules.Update })
	require.Equal(sim.t, []rules.MessageKind{rules.AllClear}, after)
}

// TestPauseAcknowledgesA410, although the receiver has paused the target already.
func TestPauseAcknowledgesA410(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newNodeFixture(t, health.Limit{})
		time.Sleep(time.Second)
		f.pause(parked.Pause{By: parked.ByReceiver, Reason: parked.GoneReason})
		time.Sleep(5 * time.Minute)
		require.Equal(t, health.Critical, health.WorstLevel(f.Health(t.Context())))

		for _, c := range []struct {
			reason  string
			changed bool
			level   health.Level
		}{{parked.GoneReason, true, health.OK}, {"again", false, health.OK}} {
			changed, err := admin.Pause(t.Context(), f.Store().Engine(), "crm", c.reason)
			require.NoError(t, err)
			require.Equal(t, c.changed, changed)
			time.Sleep(5 * time.Minute)
			require.Equal(t, c.level, health.WorstLevel(f.Health(t.Context())))
		}
		require.Equal(t, []rules.MessageKind{rules.Alarm}, f.messageKinds())
		require.Len(t, f.history("paused"), 2)
	})
}

// pause pauses crm as outlog itself does.
func (f *nodeFixture) pause(pause parked.Pause) {
	require.NoError(f.t, f.Update(f.t.Context(), func(tx *store.Tx) error {
		_, err := parked.Queue{Consumer: "crm"}.Pause(f.t.Context(), tx, pause)
		return err
	}))
}

func TestPauseThatAReleaseHasCausedIsAProblem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newNodeFixture(t, health.Limit{})
		time.Sleep(time.Second)
		f.pause(parked.Pause{By: parked.ByMissedReset})
		time.Sleep(5 * time.Minute)
		require.Equal(t, health.Degraded, health.WorstLevel(f.Health(t.Context())))

		_, err := admin.Pause(t.Context(), f.Store().Engine(), "crm", "it stays paused")
		require.NoError(t, err)
		time.Sleep(5 * time.Minute)
		require.Equal(t, health.OK, health.WorstLevel(f.Health(t.Context())))
		require.Equal(t, rules.Alarm, f.messageKinds()[0])
	})
}

// A copy for staging has production's recipient. A service that was moved by copying must not stay paused unnoticed.
func TestPausedCopyAlarmsOnceItsOriginalIsGone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newNodeFixture(t, health.Limit{})
		time.Sleep(time.Minute)
		f.stop()
		original := f.dir
		f.dir = t.TempDir()
		require.NoError(t, os.CopyFS(f.dir, os.DirFS(original)))

		f.start()
		time.Sleep(5 * time.Minute)
		require.Equal(t, health.Critical, health.WorstLevel(f.Health(t.Context())))
		require.Equal(t, "Deliveries to crm are paused.", health.Headline(f.Health(t.Context())))
		require.Empty(t, f.messageKinds())

		require.NoError(t, os.RemoveAll(original))
		time.Sleep(time.Minute)
		require.Equal(t, []rules.MessageKind{rules.Alarm}, f.messageKinds())

		_, err := admin.Pause(t.Context(), f.Store().Engine(), "crm", "it stays paused")
		require.NoError(t, err)
		time.Sleep(time.Minute)
		require.Equal(t, health.OK, health.WorstLevel(f.Health(t.Context())))
	})
}

func TestCopyOfAPausedTargetIsKnownAsOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newNodeFixture(t, health.Limit{})
		time.Sleep(time.Minute)
		_, err := admin.Pause(t.Context(), f.Store().Engine(), "crm", "maintenance")
		require.NoError(t, err)
		f.stop()
		original := f.dir
		f.dir = t.TempDir()
		require.NoError(t, os.CopyFS(f.dir, os.DirFS(original)))

		f.start()
		time.Sleep(time.Minute)

		reasons := f.Health(t.Context())
		require.True(t, health.IsOfPausedCopy(reasons))
		pause := reasons[slices.IndexFunc(reasons, health.CopyKeptPaused.Is)]
		require.Contains(t, pause.Detail, "maintenance; copied from ")
		require.Contains(t, pause.Advice, "if the original has stopped for good")
	})
}

func TestCopyStaysSilentAfterItsPauseIsConfirmed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newNodeFixture(t, health.Limit{})
		time.Sleep(time.Minute)
		f.stop()
		original := f.dir
		f.dir = t.TempDir()
		require.NoError(t, os.CopyFS(f.dir, os.DirFS(original)))
		f.start()

		_, err := admin.Pause(t.Context(), f.Store().Engine(), "crm", "staging")
		require.NoError(t, err)
		time.Sleep(time.Minute)
		require.Equal(t, health.OK, health.WorstLevel(f.Health(t.Context())))
		require.True(t, health.IsOfPausedCopy(f.Health(t.Context())))

		_, err = admin.Resume(t.Context(), f.Store().Engine(), "crm", "")
		require.NoError(t, err)
		time.Sleep(time.Minute)
		require.False(t, health.IsOfPausedCopy(f.Health(t.Context())))
	})
}
