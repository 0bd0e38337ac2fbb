package scheduled_test

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/event"
	"outlog/internal/base/failpoint"
	"outlog/internal/dev/testkit"
	"outlog/internal/host"
	"outlog/manage"
	"outlog/node"
	"outlog/schedule"
	"outlog/store"
)

var (
	due   = event.Define[schedule.Run]("job", "Due")
	noted = event.Define[int]("job", "Noted") // an ordinary event in the schedule's aggregate
)

// plan is a Cron, together with the user's own arithmetic for it.
type plan struct {
	cron          string
	period, phase time.Duration
}

var plans = []plan{
	{"30 2 * * *", day, 150 * time.Minute}, {"0 9 * * *", day, 9 * time.Hour},
	{"7 * * * *", time.Hour, 7 * time.Minute}, {"@every 1m", time.Minute, 0},
}

func (p plan) latest(t time.Time) time.Time { return t.Add(-p.phase).Truncate(p.period).Add(p.phase) }

// world is a machine with one schedule. It knows only what a user can see.
type world struct {
	*testing.T
	rand        *rand.Rand
	dir, backup string
	n           *node.Node
	noBroker    bool
	story       []string

	plan, backupPlan plan
	clock            atomic.Int64 // Unix seconds
	killIn           atomic.Int64 // It counts the moments before and after commits.
	cannotWrite      atomic.Bool
	handlerFails     atomic.Bool
	notesFail        atomic.Bool
	notes            int // how many were appended

	mu       sync.Mutex
	ids      map[int64]string // what the outside world has received, by At
	newCalls int
	gotNotes map[int]bool
}

func (w *world) now() time.Time       { return time.Unix(w.clock.Load(), 0).UTC() }
func (w *world) move(d time.Duration) { w.clock.Add(int64(d / time.Second)) }

// passPeriods lets at least one time of the schedule pass.
func (w *world) passPeriods(most int) {
	w.move(time.Duration((1 + float64(most-1)*w.rand.Float64()) * float64(w.plan.period)))
}

func (w *world) failpoint(point string) error {
	if point != failpoint.StoreBeforeCommit && point != failpoint.StoreAfterCommit {
		return nil
	}
	if w.killIn.Add(-1) == 0 {
		w.cannotWrite.Store(true)
	}
	if w.cannotWrite.Load() {
		return store.ErrUnavailable
	}
	return nil
}

func (w *world) mailer() consumer.Options {
	return consumer.Options{Name: "mail", Start: consumer.Beginning, Routes: []consumer.Route{
		due.Do(func(_ context.Context, e consumer.Event[schedule.Run]) error {
			w.mu.Lock()
			defer w.mu.Unlock()
			if id, ok := w.ids[e.Data.At.Unix()]; ok && id != e.ID {
				w.Errorf("the run of %v has two ids", e.Data.At)
			}
			if e.Data.At.After(e.CreatedAt) || e.Data.At.Year() < 2000 || !w.plan.latest(e.Data.At).Equal(e.Data.At) {
				w.Errorf("a run for %v was appended at %v", e.Data.At, e.CreatedAt)
			}
			w.ids[e.Data.At.Unix()] = e.ID
			w.newCalls++
			if w.handlerFails.Load() {
				return consumer.Permanent(errDevice)
			}
			return nil
		}),
		noted.Do(func(_ context.Context, e consumer.Event[int]) error {
			if w.notesFail.Load() {
				return consumer.Permanent(errDevice)
			}
			w.mu.Lock()
			defer w.mu.Unlock()
			w.gotNotes[e.Data] = true
			return nil
		}),
	}}
}

func (w *world) start(withSchedule bool) {
	opts := node.Options{Dir: w.dir, Now: w.now, NoBroker: w.noBroker, Synchronous: "NORMAL", Engine: host.Options{Failpoint: w.failpoint},
		Retention: time.Minute, Forget: time.Minute, Logger: slog.New(slog.DiscardHandler)}
	if withSchedule {
		opts.Schedules = []schedule.Options{{Name: "job", Event: due, Cron: w.plan.cron, Location: time.UTC}}
	}
	var err error
	w.n, err = node.Open(w.Context(), opts)
	require.NoError(w, err)
	require.NoError(w, w.n.Update(w.Context(), func(tx *store.Tx) error {
		_, err := tx.ExecContext(w.Context(), `CREATE TABLE IF NOT EXISTS runs (at INTEGER)`)
		return err
	}))
	require.NoError(w, w.n.Handle(w.mailer()))
	require.NoError(w, w.n.Handle(consumer.Options{Name: "book", Start: consumer.Beginning, Routes: []consumer.Route{
		due.Apply(func(ctx context.Context, tx *store.Tx, e consumer.Event[schedule.Run]) error {
			_, err := tx.ExecContext(ctx, `INSERT INTO runs VALUES (?)`, e.Data.At.Unix())
			return err
		})}}))
	require.NoError(w, w.n.Start(w.Context()))
}

func (w *world) stop() {
	_ = w.n.Close() // It may fail after a kill.
	w.killIn.Store(0)
	w.cannotWrite.Store(false)
}

// maybeOff calls change, with the machine either on or off.
func (w *world) maybeOff(change func()) {
	if w.rand.IntN(2) == 0 {
		w.stop()
		defer w.start(true)
	}
	change()
}

func (w *world) count(query string, args ...any) int { return count(w.T, w.n, query, args...) }

// settle lets the node work by itself, without Drain, and expects at most so many calls since the last time.
func (w *world) settle(mostCalls int) {
	w.Helper()
	time.Sleep(12 * time.Second)
	w.mu.Lock()
	defer w.mu.Unlock()
	require.LessOrEqual(w, w.newCalls, mostCalls, "calls")
	w.newCalls = 0
	require.Zero(w, w.count(`SELECT count(*) - count(DISTINCT at) FROM runs`), "runs that were booked twice")
}

// expectLatest is settle, and also expects that the schedule's latest time has run.
func (w *world) expectLatest(mostCalls int) {
	w.Helper()
	w.settle(mostCalls)
	at := w.plan.latest(w.now())
	require.Equal(w, 1, w.count(`SELECT count(*) FROM runs WHERE at = ?`, at.Unix()), "%v: %+v", at, w.n.Status().Schedules)
	w.mu.Lock()
	defer w.mu.Unlock()
	require.NotEmpty(w, w.ids[at.Unix()], "the mail of %v", at)
}

func (w *world) step() {
	kinds := []string{"time", "restart", "downtime", "kill", "kill", "disk", "backup", "restore", "clock", "clock", "clock",
		"stopped consumer", "dead run", "change", "removal", "no battery", "note", "dead note"}
	kind := kinds[w.rand.IntN(len(kinds))]
	w.story = append(w.story, fmt.Sprint(w.now(), " ", w.plan.cron, ": ", kind))

	switch kind {
	case "time":
		w.passPeriods(1)
		w.expectLatest(1)
	case "restart":
		w.stop()
		w.start(true)
		w.settle(0)
	case "downtime": // or a suspend
		w.maybeOff(func() { w.passPeriods(40) })
		w.expectLatest(1)
	case "kill":
		w.killIn.Store(1 + w.rand.Int64N(8))
		w.passPeriods(1)
		time.Sleep(6 * time.Second)
		w.stop()
		w.start(true)
		w.expectLatest(2) // A Do handler may be called again.
	case "disk":
		w.cannotWrite.Store(true)
		for range 3 {
			w.passPeriods(1)
			w.settle(0)
		}
		w.cannotWrite.Store(false)
		time.Sleep(30 * time.Second)
		w.expectLatest(1)
	case "backup":
		w.backup, w.backupPlan = filepath.Join(w.TempDir(), "copy.db"), w.plan
		require.NoError(w, w.n.Store().Backup(w.Context(), w.backup))
	case "restore":
		if w.backup == "" || w.backupPlan != w.plan {
			return
		}
		w.passPeriods(1)
		w.expectLatest(1)
		w.stop()
		content, err := os.ReadFile(w.backup)
		require.NoError(w, err)
		w.dir = w.TempDir()
		require.NoError(w, os.WriteFile(node.DatabasePath(w.dir), content, 0o600))
		w.start(true)
		w.expectLatest(1)
	case "clock":
		w.wrongClock()
	case "no battery": // Each boot begins at the date of the system's image.
		w.passPeriods(1)
		w.expectLatest(1)
		for range 2 {
			w.maybeOff(func() { w.move(-500 * day) })
			w.settle(0)
			w.move(500 * day)
			w.settle(0)
		}
		require.True(w, w.n.Status().Schedules[0].Next.After(w.now()))
	case "stopped consumer":
		require.NoError(w, w.n.StopConsumer(w.Context(), "mail"))
		for range 4 {
			w.passPeriods(2)
			w.settle(0)
		}
		require.NoError(w, w.n.Handle(w.mailer()))
		w.expectLatest(2)
	case "dead run":
		w.handlerFails.Store(true)
		w.passPeriods(1)
		w.expectLatest(1)
		w.handlerFails.Store(false)
	case "note":
		w.appendNote()
		w.passPeriods(1)
		w.expectLatest(1)
		w.expectAllNotes()
	case "dead note":
		w.deadNote()
	case "change":
		w.stop()
		w.plan = plans[w.rand.IntN(len(plans))]
		w.start(true)
		w.settle(0)
	case "removal":
		w.stop()
		w.start(false)
		w.passPeriods(5)
		w.settle(0)
		w.stop()
		w.start(true)
		w.expectLatest(1)
	}
}

// appendNote appends an ordinary event, which may wait behind a dead run.
func (w *world) appendNote() {
	w.notes++
	require.NoError(w, w.n.Update(w.Context(), func(tx *store.Tx) error {
		_, err := w.n.Append(w.Context(), tx, noted.Event("job", w.notes))
		return err
	}))
}

func (w *world) expectAllNotes() {
	w.Helper()
	w.mu.Lock()
	defer w.mu.Unlock()
	require.Len(w, w.gotNotes, w.notes)
}

// deadNote lets an ordinary event die. It blocks the mailer's runs, and only the operator ends that.
func (w *world) deadNote() {
	w.notesFail.Store(true)
	w.appendNote()
	for range 3 {
		w.maybeOff(func() { w.passPeriods(2) })
		w.settle(0)
	}

	w.notesFail.Store(false)
	retried, err := manage.RetryAll(w.Context(), w.n, "mail")
	require.NoError(w, err)
	require.Equal(w, 1, retried)
	w.expectLatest(1)
	w.expectAllNotes()
}

// wrongClock lets the clock be wrong for up to two periods.
func (w *world) wrongClock() {
	w.passPeriods(1)
	w.expectLatest(1)

	skews := []time.Duration{time.Unix(60, 0).Sub(w.now()), -400 * day, -day, -3 * time.Minute, 2 * time.Hour, day, 50 * 365 * day}
	skew, length := skews[w.rand.IntN(len(skews))], w.rand.IntN(3)
	w.story = append(w.story, fmt.Sprint("  by ", skew, " for ", length))
	w.maybeOff(func() { w.move(skew) })
	w.settle(1)
	for range length {
		w.passPeriods(1)
		w.settle(1)
	}

	w.maybeOff(func() { w.move(-skew) })
	if skew < 0 {
		w.expectLatest(min(length, 1))
	} else {
		w.settle(0)
	}
	w.passPeriods(1)
	w.expectLatest(1)
}

func TestModel(t *testing.T) {
	for i := range uint64(testkit.Sized(1, 12)) {
		t.Run(fmt.Sprint(i), func(t *testing.T) {
			random := rand.New(rand.NewPCG(testkit.Seed(t), i))
			synctest.Test(t, func(t *testing.T) {
				w := &world{T: t, rand: random, dir: t.TempDir(), noBroker: i%4 > 0, ids: map[int64]string{}, gotNotes: map[int]bool{}}
				w.plan = plans[random.IntN(len(plans))]
				w.clock.Store(time.Date(2027, 3, 1, 12, 0, 20, 0, time.UTC).Unix())
				w.start(true)
				defer func() {
					w.stop()
					if t.Failed() {
						t.Log(strings.Join(w.story, "\n"))
					}
				}()

				w.settle(0)
				for range testkit.Sized(15, 40) {
					w.step()
				}
				results, err := w.n.Store().Verify(t.Context())
				require.NoError(t, err)
				for _, r := range results {
					require.True(t, r.OK, "%s: %s", r.Name, r.Detail)
				}
				t.Logf("%d runs, %d in the log", len(w.ids), w.count(`SELECT count(*) FROM outbox`))
			})
		})
	}
}
