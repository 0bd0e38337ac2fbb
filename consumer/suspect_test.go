package consumer_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/dev/testkit"
	"outlog/outbox"
	"outlog/store"
)

// The crash tests run this test binary again as a child whose handler ends the
// process.

const childDB, childKind, killerStatus = "OUTLOG_TEST_DB", "OUTLOG_TEST_KIND", 7

func TestMain(m *testing.M) {
	if path := os.Getenv(childDB); path != "" {
		if err := child(path, os.Getenv(childKind)); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(3)
		}
		os.Exit(0)
	}
	os.Exit(m.Run())
}

// child runs the consumer until it has come to the end of the log.
func child(path, kind string) error {
	ctx, cancel := context.WithTimeout(context.Background(), testkit.Limit)
	defer cancel()
	db, err := store.Open(ctx, store.Options{Path: path, Synchronous: "NORMAL"})
	if err != nil {
		return err
	}
	log, err := outbox.Open(ctx, db)
	if err != nil {
		return err
	}
	handler := failing("c", func(e consumer.Event[string]) error {
		switch e.AggregateID {
		case "killer":
			os.Exit(killerStatus)
		case "dead":
			return consumer.Permanent(errors.New("dead"))
		}
		return nil
	})
	o := options("c", handler)
	if kind == "do" {
		o.Routes = []consumer.Route{consumer.Do("Placed", func(_ context.Context, e consumer.Event[string]) error {
			if e.AggregateID == "killer" {
				os.Exit(killerStatus)
			}
			return nil
		})}
	}
	ails := func(aggregate string) error { // until the killer is dead
		switch aggregate {
		case "killer":
			os.Exit(killerStatus)
		case "ailing":
			var dead bool
			if err := db.Reader().QueryRowContext(ctx, `SELECT EXISTS (SELECT 1 FROM outlog_parked WHERE state = 'dead')`).Scan(&dead); err != nil || !dead {
				return consumer.RetryAfter(0, errors.New("ails")) // due again before anything else has had its turn
			}
		}
		return nil
	}
	switch kind {
	case "end-of-batch":
		o.BatchTime = time.Second
	case "beside-ailing":
		o.MaxAttempts = 1000
		o.Routes = []consumer.Route{consumer.Apply("Placed", func(_ context.Context, _ *store.Tx, e consumer.Event[string]) error { return ails(e.AggregateID) })}
	case "do-beside-ailing":
		o.MaxAttempts = 1000
		o.Routes = []consumer.Route{consumer.Do("Placed", func(_ context.Context, e consumer.Event[string]) error { return ails(e.AggregateID) })}
	}
	c, err := consumer.New(db, log, down{}, o)
	if err != nil {
		return err
	}
	runCtx, stop := context.WithCancel(ctx)
	defer stop()
	done := make(chan error, 1)
	go func() { done <- c.Run(runCtx) }()
	for {
		var resting bool
		err := db.Reader().QueryRowContext(ctx, `SELECT position = (SELECT max(position) FROM outbox) AND
			NOT EXISTS (SELECT 1 FROM outlog_parked WHERE state IN ('running', 'retrying')) FROM outlog_consumers UNION ALL SELECT 0 LIMIT 1`).Scan(&resting)
		if err != nil {
			return err
		}
		if resting {
			break
		}
		select {
		case <-time.After(time.Millisecond):
		case err := <-done:
			return fmt.Errorf("the consumer ended: %w", err)
		}
	}
	stop()
	return errors.Join(<-done, db.Close())
}

// TestEventThatEndsTheProcessIsIsolated: after three process deaths while it ran and three
// more while it ran alone, an event is dead without being run; all the others are applied.
func TestEventThatEndsTheProcessIsIsolated(t *testing.T) {
	kinds := map[string][]string{
		"apply":            {"a", "b", "killer", "c", "killer", "d"},
		"do":               {"a", "b", "killer", "c", "killer", "d"},
		"first":            {"killer", "a"},
		"beside-ailing":    {"a", "ailing", "killer", "b"},
		"do-beside-ailing": {"a", "killer", "ailing", "b"},
		"end-of-batch":     append(slices.Repeat([]string{"a", "b", "c"}, 170), "d", "killer"),
		"behind-ailing":    {"dead", "a", "dead", "killer", "dead", "b"},
	}
	for _, kind := range testkit.Sample(slices.Sorted(maps.Keys(kinds))) {
		events := kinds[kind]
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			path := emptyDB(t)
			db, err := store.Open(t.Context(), store.Options{Path: path, Synchronous: "NORMAL"})
			require.NoError(t, err)
			log, err := outbox.Open(t.Context(), db)
			require.NoError(t, err)
			r := &rig{t: t, db: db, log: log}
			r.exec(`CREATE TABLE effects (n INTEGER PRIMARY KEY AUTOINCREMENT, consumer TEXT, event_id TEXT, aggregate TEXT, version INTEGER) STRICT`)
			r.append(events...)
			require.NoError(t, db.Close())
			ends := 0
			for ; ends < 20; ends++ {
				cmd := exec.CommandContext(testkit.Limited(t), os.Args[0])
				cmd.Env = append(os.Environ(), childDB+"="+path, childKind+"="+kind)
				out, err := cmd.CombinedOutput()
				if err == nil {
					break
				}
				require.Equal(t, killerStatus, cmd.ProcessState.ExitCode(), "%s", out)
			}
			require.Equal(t, 7, ends, "the first death cannot be attributed to an event")
			db, err = store.Open(t.Context(), store.Options{Path: path, Synchronous: "NORMAL"})
			require.NoError(t, err)
			defer db.Close()
			db.Register(consumer.Checks...)
			results, err := db.Verify(t.Context())
			require.NoError(t, err)
			require.True(t, results[len(results)-1].OK, "%v", results)
			var dead, attempts, inbox int
			require.NoError(t, db.Reader().QueryRow(`SELECT count(*), coalesce(max(attempts), 0), (SELECT count(*) FROM outlog_inbox) FROM outlog_parked
				WHERE state = 'dead' AND last_error LIKE '%ended three times%'`).Scan(&dead, &attempts, &inbox))
			require.Equal(t, []int{1, 1}, []int{dead, attempts})
			others := 0
			for _, e := range events {
				if e != "killer" && e != "dead" {
					others++
				}
			}
			require.Equal(t, others, inbox)
		})
	}
}

// TestCleanStopsAreNoSuspicion: graceful stops, however many, make no event suspect or dead.
func TestCleanStopsAreNoSuspicion(t *testing.T) {
	r := newRig(t, store.Options{})
	last := r.append("a")
	for range 6 {
		c, stop := r.run(down{}, options("c", failing("c", fine)))
		require.NoError(t, r.wait(c, last))
		stop()
		r.eventually("0 0", `SELECT running || ' ' || died FROM outlog_consumers`)
	}
}

// dies gives a stopped consumer the state that a process death leaves: an interrupted effect
// is still marked running.
func (r *rig) dies() { r.exec(`UPDATE outlog_consumers SET running = 1`) }

// TestInnocentLongEffect: an external effect that takes long is killed with the process again
// and again, after more than ten seconds or less. It is never given up, as long as it does not
// die three times in its first seconds alone, and the events of others go on beside it.
func TestInnocentLongEffect(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, store.Options{})
		r.append("long")
		o := polling(options("c", nil), time.Second)
		o.HandlerTimeout, o.DrainTimeout = time.Hour, time.Millisecond
		var done atomic.Int64
		o.Routes = []consumer.Route{consumer.Do("Placed", func(ctx context.Context, e consumer.Event[string]) error {
			if e.AggregateID == "long" {
				<-ctx.Done()
				return ctx.Err()
			}
			done.Add(1)
			return nil
		})}
		for i := range 20 {
			r.append(fmt.Sprint("before", i))
			_, stop := r.run(nil, o)
			time.Sleep(time.Second)
			require.EqualValues(t, 2*i+1, done.Load(), "run %d: what is due goes first", i)
			r.append(fmt.Sprint("after", i))
			time.Sleep(10 * time.Second)
			require.EqualValues(t, 2*i+2, done.Load(), "run %d: others start beside it", i)
			stop()
			r.dies()
		}
		r.eventually("0 1", `SELECT count(*) FILTER (WHERE state = 'dead') || ' ' || count(*) FROM outlog_parked`)
	})
}

// TestSuspectRunsAlone: while a suspect is in its first ten seconds, no Do handler of another
// consumer begins, and the log says why. Apply handlers and other databases are not delayed.
func TestSuspectRunsAlone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, store.Options{})
		began := time.Now()
		var h heard
		var log testkit.Lines
		leave := make(chan struct{})
		start := func(r *rig, name string, handle func(e consumer.Event[string])) (stop func()) {
			o := polling(options(name, nil), time.Second)
			o.HandlerTimeout = time.Hour
			o.Logger = log.Logger()
			o.Routes = []consumer.Route{consumer.Do("Placed", func(_ context.Context, e consumer.Event[string]) error {
				h.add(fmt.Sprint(name, "-", e.AggregateID, "@", time.Since(began).Truncate(time.Second)))
				handle(e)
				return nil
			})}
			_, stop = r.run(nil, o)
			synctest.Wait()
			return stop
		}
		start(r, "pictures", nil)() // its row is there
		r.append("a")
		r.exec(`INSERT INTO outlog_parked (consumer, event_id, position, aggregate_type, aggregate_id, state, next_attempt_at, parked_at, deaths)
			SELECT 'pictures', event_id, position, aggregate_type, aggregate_id, 'retrying', 1, 1, 3 FROM outbox`)
		r.exec(`UPDATE outlog_consumers SET position = 1`)
		defer start(r, "pictures", func(e consumer.Event[string]) {
			if e.AggregateID == "a" {
				<-leave
			}
		})()
		defer close(leave)
		defer start(r, "mails", func(consumer.Event[string]) {})()
		_, stop := r.run(nil, polling(options("stock", failing("stock", fine)), time.Second))
		defer stop()
		other := newRig(t, store.Options{})
		other.append("a")
		defer start(other, "elsewhere", func(consumer.Event[string]) {})()
		time.Sleep(5 * time.Second)
		require.Equal(t, "a1", r.effects("stock"))
		require.Equal(t, 1, log.With("it is tried alone"))
		r.append("b")
		time.Sleep(20 * time.Second)
		all := strings.Fields(h.String())
		slices.Sort(all)
		require.Equal(t, []string{"elsewhere-a@0s", "mails-a@10s", "mails-b@10s", "pictures-a@0s", "pictures-b@10s"}, all)
	})
}

// TestDatabaseErrorIsNoCrash: after a death, events are marked before they are handled. Trouble of
// the database meanwhile counts as no other death.
func TestDatabaseErrorIsNoCrash(t *testing.T) {
	r := newRig(t, store.Options{})
	o := options("c", failing("c", fine))
	c, stop := r.run(down{}, o)
	require.NoError(t, r.wait(c, r.append("a", "b")))
	stop()
	last := r.append("a", "b")
	r.dies()
	var calls atomic.Int64
	var marks heard
	o.Routes = options("c", failing("c", func(e consumer.Event[string]) error {
		if calls.Add(1) > 6 {
			return nil
		}
		var mark string
		require.NoError(t, r.db.Reader().QueryRow(`SELECT state || deaths FROM outlog_parked WHERE event_id = ?`, e.ID).Scan(&mark))
		marks.add(mark)
		return store.ErrUnavailable
	})).Routes
	c, stop = r.run(down{}, o)
	require.NoError(t, r.wait(c, last))
	stop()
	require.Equal(t, strings.TrimSpace(strings.Repeat("running0 ", 6)), marks.String())
	require.Equal(t, "a1 b1 a2 b2", r.effects("c"))
}

// Any event that is stored as running would be blamed if the process were killed now.
func TestOnlyCalledEventsAreRunningAfterACrash(t *testing.T) {
	const backlog = 40

	for _, kind := range []string{"Apply", "Do"} {
		t.Run(kind, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newRig(t, store.Options{})
				calls := make(chan string)
				proceed := make(chan struct{})
				handle := func(e consumer.Event[string]) error {
					send(t, calls, e.ID)
					<-proceed
					return nil
				}
				o := options("c", failing("c", handle))
				if kind == "Do" {
					o.Concurrency = 1
					o.Routes = []consumer.Route{
						consumer.Do("Placed", func(_ context.Context, e consumer.Event[string]) error { return handle(e) }),
					}
				}

				_, stop := r.run(nil, o)
				synctest.Wait()
				stop()
				for i := range backlog {
					r.append(fmt.Sprint(i))
				}
				r.dies()
				r.run(nil, o)

				for range backlog {
					calledID := <-calls
					synctest.Wait()

					var runningIDs string
					const query = `SELECT coalesce(group_concat(event_id), '') FROM outlog_parked WHERE state = 'running'`
					assert.NoError(t, r.db.Reader().QueryRow(query).Scan(&runningIDs))
					assert.Equal(t, calledID, runningIDs)
					proceed <- struct{}{}
				}
			})
		})
	}
}

// TestHandlerThatNeverReturns: it holds up all writers for five minutes. Then its event is
// dead, and all else goes on.
func TestHandlerThatNeverReturns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, store.Options{})
		leave := make(chan struct{})
		defer close(leave)
		last := r.append("a", "hangs", "b")
		c, stop := r.run(nil, polling(options("c", func(ctx context.Context, tx *store.Tx, e consumer.Event[string]) error {
			if e.AggregateID == "hangs" {
				<-leave
				_, err := tx.ExecContext(ctx, `DELETE FROM effects`)
				require.ErrorIs(t, err, store.ErrTxDone)
				return nil
			}
			return effect(ctx, tx, "c", e)
		}), time.Second))
		defer stop()
		time.Sleep(6 * time.Minute)
		require.NoError(t, r.wait(c, last))
		require.Equal(t, "a1 b1", r.effects("c"))
		r.eventually("dead 2", `SELECT state || ' ' || position FROM outlog_parked`)
		require.Empty(t, c.Status().Handling)
	})
}

// TestSecondRunForgetsMarkedEvents stops a run just after it has marked an event. That event is dead
// when the same Consumer runs again, and must not be applied.
func TestSecondRunForgetsMarkedEvents(t *testing.T) {
	r := newRig(t, store.Options{})
	o := options("c", failing("c", fine))
	c, stop := r.run(nil, o)
	require.NoError(t, r.wait(c, r.append("a")))
	stop()
	r.exec(`UPDATE outlog_consumers SET died = 1`)
	marked := r.append("b")

	firstRun, stopFirst := context.WithCancel(t.Context())
	defer stopFirst()
	o.Failpoint = func(point string) error {
		if point == "consumer.after-mark" {
			stopFirst()
		}
		return nil
	}
	c, err := consumer.New(r.db, r.log, nil, o)
	require.NoError(t, err)
	require.NoError(t, c.Run(firstRun))
	r.exec(`UPDATE outlog_parked SET state = 'dead'`)

	done := make(chan error, 1)
	go func() { done <- c.Run(t.Context()) }()
	t.Cleanup(func() { require.NoError(t, <-done) })
	require.NoError(t, r.wait(c, r.append("c")))
	require.ErrorIs(t, r.wait(c, marked), consumer.ErrParked)
}
