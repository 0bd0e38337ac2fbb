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
	"outlog/internal/maintenance/health"
	"outlog/internal/maintenance/health/rules"
	"outlog/node"
	"outlog/outbox"
	"outlog/store"
)

// box is a node in virtual time with one target, crm, and a recipient of notifications.
type box struct {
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
	messages []message

	aggregates atomic.Int64 // how many add has made
}

// The data of events that the target of a box always accepts, and that it skips as a when does.
const accepted, skipped = -1, -2

func newBox(t *testing.T, limit health.Limit) *box {
	b := &box{t: t, dir: t.TempDir(), limit: limit}
	b.answers(0, nil)
	b.start()
	t.Cleanup(func() { b.stop() })
	return b
}

func (b *box) answers(after time.Duration, err error) {
	b.answer.Store(new(func(ctx context.Context) error {
		select {
		case <-time.After(after):
			return err
		case <-ctx.Done():
			return ctx.Err()
		}
	}))
}

func (b *box) start() {
	require.NoError(b.t, os.MkdirAll(b.dir, 0o700))
	openCtx, err := dbtemplate.CreateIfMissing(b.t.Context(), node.DatabasePath(b.dir))
	require.NoError(b.t, err)
	n, err := node.Open(openCtx, node.Options{Dir: b.dir, NoBroker: true, Synchronous: "NORMAL", Logger: slog.New(slog.DiscardHandler)})
	require.NoError(b.t, err)
	require.NoError(b.t, n.Handle(consumer.Options{Name: "crm", Start: consumer.Beginning, Poll: time.Second, MaxAttempts: 1000, BackoffMax: time.Minute, HandlerTimeout: time.Hour, Routes: []consumer.Route{
		consumer.Do("Placed", func(ctx context.Context, e consumer.Event[int]) error {
			if e.Data == accepted {
				return nil
			}
			if e.Data == skipped {
				time.Sleep(rules.CheckInterval) // so that a check finds it unread
				consumer.Report(ctx, consumer.Response{Skipped: true})
				return nil
			}
			if err, ok := b.errorOf.Load(e.Data); ok {
				return err.(error)
			}
			return (*b.answer.Load())(ctx)
		})}}))
	n.Watch().SetLimits(func(string) health.Limit { return b.limit })
	ctx, cancel := context.WithCancel(context.Background())
	var parts sync.WaitGroup
	parts.Go(func() { _ = n.Run(ctx) })
	parts.Go(func() {
		Run(ctx, n, &Recipient{Name: "pager", Send: func(_ context.Context, d Document) error {
			b.mu.Lock()
			defer b.mu.Unlock()
			b.sent = append(b.sent, d.Text)
			b.messages = append(b.messages, message{})
			return json.Unmarshal(d.JSON, &b.messages[len(b.messages)-1])
		}}, Options{NeedsAllClear: b.restored, Logger: slog.New(slog.DiscardHandler)})
	})
	b.Node, b.stop = n, func() {
		cancel()
		parts.Wait()
		require.NoError(b.t, n.Close())
	}
}

func (b *box) place(events int, headers map[string]string) {
	require.NoError(b.t, b.Update(b.t.Context(), func(tx *store.Tx) (err error) {
		for i := 0; i < events && err == nil; i++ {
			_, err = b.Append(b.t.Context(), tx, outbox.Event{AggregateType: "order", AggregateID: "1", Type: "Placed", Data: i, Headers: headers})
		}
		return err
	}))
}

// after lets time pass, and returns the reasons as text and the number of messages.
func (b *box) after(d time.Duration) (reasons string, messages int) {
	time.Sleep(d)
	b.mu.Lock()
	defer b.mu.Unlock()
	return fmt.Sprint(b.Health(b.t.Context())), len(b.sent)
}

func (b *box) history(what string) []health.HistoryEntry {
	list, err := health.ReadHistory(b.t.Context(), b.Store(), 0, 100)
	require.NoError(b.t, err)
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
				b := newBox(t, health.Limit{})
				b.answers(0, failure)
				for i := range aggregates {
					b.add("Placed", i)
				}

				_, messages := b.after(time.Minute)
				require.Equal(t, 1, messages)
			})
		})
	}
}

// TestIncidentOutlivesPauseAndRestart, and has its true duration.
func TestIncidentOutlivesPauseAndRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, began := newBox(t, health.Limit{MaxDelay: time.Minute}), time.Now()
		b.answers(0, consumer.Outage(errors.New("no connection")))
		b.place(3, nil)
		_, messages := b.after(time.Minute)
		require.Equal(t, 1, messages)
		b.stop()
		b.start()
		time.Sleep(2 * time.Minute)
		_, err := admin.Pause(t.Context(), b.Store(), "crm", "until morning")
		require.NoError(t, err)
		reasons, messages := b.after(10 * time.Minute)
		require.Contains(t, reasons, "the incident is acknowledged")
		require.Equal(t, "Deliveries to crm are paused.", health.Headline(b.Health(t.Context())))
		require.Equal(t, 1, messages)
		require.Empty(t, b.history("recovered"))

		b.answers(0, nil)
		_, _, err = admin.ResumeAndRetry(t.Context(), b.Store(), "crm", "")
		require.NoError(t, err)
		reasons, messages = b.after(2 * time.Minute)
		require.Equal(t, "[]", reasons)
		require.Equal(t, 2, messages)
		require.Len(t, b.history("trouble"), 1)
		require.WithinDuration(t, began, b.history("trouble")[0].At, time.Second)
		require.WithinDuration(t, began.Add(13*time.Minute), b.history("recovered")[0].At, 6*time.Second)
	})
}

// TestRetryEndsNoIncident: the incident of a dead event lasts until that event is delivered, although
// others are delivered meanwhile, and although outlog restarts.
func TestRetryEndsNoIncident(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBox(t, health.Limit{})
		b.answers(0, consumer.Permanent(errors.New("refused")))
		b.place(1, nil)
		_, messages := b.after(time.Minute)
		require.Equal(t, 1, messages)

		b.answers(0, errors.New("refused"))
		_, err := admin.Redrive(t.Context(), b.Store(), admin.Selector{Consumer: "crm"}, "")
		require.NoError(t, err)
		time.Sleep(time.Minute)
		require.NoError(t, b.Update(t.Context(), func(tx *store.Tx) error {
			_, err := b.Append(t.Context(), tx, outbox.Event{AggregateType: "order", AggregateID: "2", Type: "Placed", Data: accepted})
			return err
		}))
		time.Sleep(30 * time.Second)
		b.stop()
		b.start()
		reasons, messages := b.after(150 * time.Second)
		require.Empty(t, b.history("recovered"))
		require.Equal(t, 1, messages)
		require.Contains(t, reasons, "crm has not finished the events of the incident")

		b.answers(0, nil)
		reasons, _ = b.after(30 * time.Minute)
		require.Equal(t, "[]", reasons)
		require.Len(t, b.history("recovered"), len(b.history("trouble")))
		require.Contains(t, b.sent[len(b.sent)-1], health.HealthyHeadline)
	})
}

// TestDelayBeyondTheLimitIsDegraded: a target that delivers is degraded beyond its limit, with its trend. A wait for not_before is no delay.
func TestDelayBeyondTheLimitIsDegraded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBox(t, health.Limit{MaxDelay: 2 * time.Minute})
		b.answers(4*time.Second, nil)
		b.place(1, map[string]string{outbox.NotBefore: time.Now().Add(5 * time.Minute).UTC().Format(time.RFC3339)})
		reasons, messages := b.after(6 * time.Minute)
		require.Equal(t, "[]", reasons)
		require.Zero(t, messages)

		b.place(100, nil)
		reasons, _ = b.after(110 * time.Second)
		require.Equal(t, "[]", reasons)
		reasons, messages = b.after(70 * time.Second)
		require.Regexp(t, `crm is 3m behind and is catching up: its last attempt took 4s; 5\d events are waiting`, reasons)
		require.Equal(t, 1, messages)
		status, err := admin.ReadStatus(t.Context(), b.Store())
		require.NoError(t, err)
		require.InDelta(t, 180, status.Consumers[0].DelaySeconds, 1)
		b.place(100, nil)
		reasons, _ = b.after(20 * time.Second)
		require.Contains(t, reasons, "is not catching up")

		reasons, messages = b.after(15 * time.Minute)
		require.Equal(t, "[]", reasons)
		require.Equal(t, 2, messages)
		require.Equal(t, health.Degraded, b.history("trouble")[0].Incident.Level)
		minutes, err := parked.ReadMinutes(t.Context(), b.Store().Reader(), "crm", time.Time{}, time.Now())
		require.NoError(t, err)
		require.True(t, slices.ContainsFunc(minutes, func(m parked.Minute) bool { return m.Delay > 8*time.Minute }))
	})
}

// TestMaxDelayReplacesTheStall for a target whose workers come rarely.
func TestMaxDelayReplacesTheStall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBox(t, health.Limit{MaxDelay: 4 * time.Minute, Patient: true})
		b.answers(0, consumer.Outage(errors.New("no worker")))
		b.place(1, nil)
		_, messages := b.after(3 * time.Minute)
		require.Zero(t, messages)
		reasons, messages := b.after(90 * time.Second)
		require.Contains(t, reasons, "behind")
		require.Equal(t, 1, messages)
		require.Empty(t, b.NotReady(t.Context()))
	})
}

// TestOnlyAStuckHealthCheckCountsAsHung: a receiver that is down is no reason for a restart, but a health check that does not end is.
func TestOnlyAStuckHealthCheckCountsAsHung(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBox(t, health.Limit{})
		b.answers(0, consumer.Outage(errors.New("no connection")))
		b.place(3, nil)
		time.Sleep(10 * time.Minute)
		require.Empty(t, b.Watch().Hung(time.Now()))
		release := make(chan struct{})
		b.AddReasons(func(context.Context) []node.Reason { <-release; return nil })
		time.Sleep(health.HungAfter + 10*time.Second)
		require.Contains(t, b.Watch().Hung(time.Now()), "no health check has ended")
		close(release)
		time.Sleep(10 * time.Second)
		require.Empty(t, b.Watch().Hung(time.Now()))
	})
}

// kinds returns the kinds of the messages so far.
func (b *box) kinds() (kinds []rules.MessageKind) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, m := range b.messages {
		kinds = append(kinds, m.Kind)
	}
	return kinds
}

func (b *box) restart() {
	b.stop()
	b.start()
}

// TestRestoredLogSendsAnAllClear, because it knows nothing of the alarm that has led to its restore.
func TestRestoredLogSendsAnAllClear(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBox(t, health.Limit{})
		b.restored = true
		b.restart()
		time.Sleep(10 * time.Second)
		b.restored = false
		b.restart()
		time.Sleep(10 * time.Minute)
		require.Equal(t, []rules.MessageKind{rules.AllClear}, b.kinds())
	})
}

// TestCrashLoop has one alarm and no heartbeat. A kill is a stop after which the saved state is that from before it.
func TestCrashLoop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBox(t, health.Limit{})
		for life := range 12 {
			check, _ := b.Watch().Next(t.Context())
			require.Equal(t, life == 0, health.AllowsHeartbeat(check))
			time.Sleep(3 * time.Second)
			var saved string
			require.NoError(t, b.Store().Reader().QueryRow(`SELECT state FROM outlog_health`).Scan(&saved))
			b.stop()
			b.edit(`UPDATE outlog_health SET state = ?`, saved)
			b.start()
		}
		require.Equal(t, []rules.MessageKind{rules.Alarm}, b.kinds())
		require.Contains(t, b.sent[0], "times in a row")
		time.Sleep(3 * time.Minute)
		require.Equal(t, []rules.MessageKind{rules.Alarm, rules.AllClear}, b.kinds())
		check, _ := b.Watch().Next(t.Context())
		require.True(t, health.AllowsHeartbeat(check))
	})
}

// edit changes the log of a stopped box.
func (b *box) edit(statement string, args ...any) {
	db, err := store.Open(b.t.Context(), store.Options{Path: node.DatabasePath(b.dir)})
	require.NoError(b.t, err)
	require.NoError(b.t, db.Update(b.t.Context(), func(tx *store.Tx) error {
		_, err := tx.ExecContext(b.t.Context(), statement, args...)
		return err
	}))
	require.NoError(b.t, db.Close())
}

// TestOutageOutlastsItsSavedState: with a state that is missing, as after an upgrade, or unreadable, the history's
// entries carry the incident on.
func TestOutageOutlastsItsSavedState(t *testing.T) {
	for _, loss := range []string{`DELETE FROM outlog_health WHERE id = 1`, `UPDATE outlog_health SET state = '{'`} {
		synctest.Test(t, func(t *testing.T) {
			b := newBox(t, health.Limit{})
			b.answers(0, consumer.Outage(errors.New("no connection")))
			b.place(3, nil)
			time.Sleep(time.Minute)
			b.stop()
			b.edit(loss)
			b.start()
			time.Sleep(5 * time.Minute)
			require.Equal(t, []rules.MessageKind{rules.Alarm}, b.kinds())
			b.answers(0, nil)
			time.Sleep(5 * time.Minute)
			require.Equal(t, []rules.MessageKind{rules.Alarm, rules.AllClear}, b.kinds())
			require.Len(t, b.history("trouble"), 1)
			require.Len(t, b.history("recovered"), 1)
		})
	}
}

// TestHealthyLogWritesNothing once it has survived its first minute.
func TestHealthyLogWritesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBox(t, health.Limit{})
		b.place(3, nil)
		time.Sleep(3 * time.Minute)
		commits, stop := b.Store().SubscribeAll()
		defer stop()
		time.Sleep(30 * time.Minute)
		require.Empty(t, commits)
	})
}

// TestRandomOutages runs a real node through outages, slow jobs, restarts and checks that do not end. Its ledger
// knows only what the receiver did: each lasting outage has one alarm, each all-clear follows the last of its
// events, and healthy times have no message.
func TestRandomOutages(t *testing.T) {
	for round := range uint64(testkit.Sized(1, 3)) {
		synctest.Test(t, func(t *testing.T) {
			l := &ledger{box: newBox(t, health.Limit{}), random: rand.New(rand.NewPCG(testkit.Seed(t), round))}
			l.watch()
			for range rules.FlapThreshold - 1 {
				l.healthy()
				l.outage()
			}
			l.healthy()
		})
	}
}

type ledger struct {
	*box
	random            *rand.Rand
	placed, delivered atomic.Int64
	slow              atomic.Bool
}

// watch makes the checks of this process run out of time while l.slow is set.
func (l *ledger) watch() {
	l.AddReasons(func(ctx context.Context) []node.Reason {
		if l.slow.Load() {
			<-ctx.Done()
		}
		return nil
	})
}

// accepts makes the receiver take a while for each event.
func (l *ledger) accepts(after time.Duration) {
	l.answer.Store(new(func(context.Context) error {
		time.Sleep(after)
		l.delivered.Add(1)
		return nil
	}))
}

// live places an event now and then, with accidents in between.
func (l *ledger) live(steps int, every time.Duration, restarts bool) {
	for range steps {
		require.NoError(l.t, l.Update(l.t.Context(), func(tx *store.Tx) error {
			_, err := l.Append(l.t.Context(), tx, outbox.Event{AggregateType: "order", AggregateID: fmt.Sprint(l.placed.Add(1) % 5), Type: "Placed", Data: 1})
			return err
		}))
		roll := l.random.IntN(10)
		if roll == 0 && restarts {
			l.restart()
			l.watch()
		}
		l.slow.Store(roll == 1)
		time.Sleep(min(every, 12*time.Second))
		l.slow.Store(false)
		time.Sleep(every - min(every, 12*time.Second) + time.Duration(l.random.IntN(5000))*time.Millisecond)
	}
}

func (l *ledger) healthy() {
	before := l.kinds()
	l.accepts(0)
	l.live(10, 15*time.Second, true)
	job := time.Duration(40+l.random.IntN(200)) * time.Second
	l.accepts(job)
	l.live(6, job, false)
	time.Sleep(job)
	require.Equal(l.t, before, l.kinds())
}

func (l *ledger) outage() {
	want := append(l.kinds(), rules.Alarm)
	no := errors.New("no")
	l.answers(0, []error{consumer.Outage(no), no, consumer.Throttled(no, 20*time.Second)}[l.random.IntN(3)])
	l.live(10+l.random.IntN(30), 15*time.Second, true)
	require.Equal(l.t, want, l.kinds())

	l.accepts(time.Duration(l.random.IntN(20)) * time.Second)
	for l.delivered.Load() < l.placed.Load() {
		require.NotContains(l.t, l.kinds()[len(want):], rules.AllClear)
		time.Sleep(time.Second)
	}
	time.Sleep(rules.SettleTime + 3*rules.CheckInterval)
	after := slices.DeleteFunc(l.kinds()[len(want):], func(k rules.MessageKind) bool { return k == rules.Update })
	require.Equal(l.t, []rules.MessageKind{rules.AllClear}, after)
}

// TestPauseAcknowledgesA410, although the receiver has paused the target already.
func TestPauseAcknowledgesA410(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBox(t, health.Limit{})
		time.Sleep(time.Second)
		for _, c := range []struct {
			reason  string
			changed bool
			level   health.Level
		}{{health.GoneReason, true, health.Critical}, {"known", true, health.OK}, {"again", false, health.OK}} {
			changed, err := admin.Pause(t.Context(), b.Store(), "crm", c.reason)
			require.NoError(t, err)
			require.Equal(t, c.changed, changed)
			time.Sleep(5 * time.Minute)
			require.Equal(t, c.level, health.WorstLevel(b.Health(t.Context())))
		}
		require.Equal(t, []rules.MessageKind{rules.Alarm}, b.kinds())
		require.Len(t, b.history("paused"), 2)
	})
}
