package consumer_test

import (
	"bytes"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/admin"
	"outlog/internal/base/failpoint"
	"outlog/internal/dev/testkit"
	"outlog/outbox"
	"outlog/store"
)

// endpoint is where external effects go: it notes what it got, and whether two
// calls for one aggregate or for one event were there at once.
type endpoint struct {
	mu      sync.Mutex
	got     []string // aggregate and version, in the order of the calls
	ids     []string
	open    map[string]int
	most    int // calls at once
	clashes int
	answer  func(ctx context.Context, e consumer.Event[string]) error
}

func (p *endpoint) do(ctx context.Context, e consumer.Event[string]) error {
	p.mu.Lock()
	if p.open == nil {
		p.open = map[string]int{}
	}
	p.got = append(p.got, fmt.Sprint(e.AggregateID, e.AggregateVersion))
	p.ids = append(p.ids, e.ID)
	if p.open[e.AggregateID]++; p.open[e.AggregateID] > 1 {
		p.clashes++
	}
	n := 0
	for _, o := range p.open {
		n += o
	}
	p.most = max(p.most, n)
	p.mu.Unlock()
	defer func() {
		p.mu.Lock()
		p.open[e.AggregateID]--
		p.mu.Unlock()
	}()
	if p.answer == nil {
		return nil
	}
	return p.answer(ctx, e)
}

func (p *endpoint) of(aggregate string) (out []string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, g := range p.got {
		if strings.HasPrefix(g, aggregate) {
			out = append(out, g)
		}
	}
	return out
}

func doing(p *endpoint) consumer.Options {
	o := options("c", nil)
	o.Routes = []consumer.Route{consumer.Do("Placed", p.do)}
	return o
}

// TestEffectsRunBesideEachOtherInOrder: at most Concurrency at once, those of
// an aggregate one after the other, each once.
func TestEffectsRunBesideEachOtherInOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, store.Options{})
		last := r.append("a", "b", "a", "c", "d", "a", "b", "e", "c", "c")
		p := &endpoint{answer: func(context.Context, consumer.Event[string]) error { time.Sleep(time.Second); return nil }}
		o := polling(doing(p), time.Minute)
		o.Concurrency = 3
		c, stop := r.run(down{}, o)
		require.NoError(t, r.wait(c, last))
		r.eventually("0", `SELECT count(*) FROM outlog_parked`)
		stop()
		require.Zero(t, p.clashes)
		require.Equal(t, 3, p.most)
		require.Len(t, p.got, 10)
		for _, a := range []string{"a", "b", "c", "d", "e"} {
			require.True(t, slices.IsSorted(p.of(a)), "%v", p.of(a))
		}
	})
}

// TestChainOfEffectsNeedsNoPolls: a hundred of one aggregate, and more than
// there is room for at once.
func TestChainOfEffectsNeedsNoPolls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, store.Options{})
		var names []string
		for i := range 300 {
			names = append(names, "a", fmt.Sprint("k", i))
		}
		last := r.append(names[:200]...)
		p := &endpoint{}
		start := time.Now()
		o := polling(doing(p), time.Minute)
		o.Concurrency = 2
		c, _ := r.run(down{}, o)
		require.NoError(t, r.wait(c, last))
		r.eventually("200", `SELECT count(*) FROM outlog_inbox`)
		require.Less(t, time.Since(start), 2*time.Second)
		require.Len(t, p.of("a"), 100)
	})
}

// TestEffectBehindAnOutage: an endpoint that is down for an hour is called rarely,
// and causes no dead letters and no counted attempts. Afterwards all events are
// applied in order.
func TestEffectBehindAnOutage(t *testing.T) {
	testkit.OnlyWhole(t)
	if testing.Short() {
		t.Skip("much work of one goroutine")
	}
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, store.Options{})
		var names []string
		for i := range 200 {
			names = append(names, fmt.Sprint("k", i%50, "-"))
		}
		last := r.append(names...)
		over := time.Now().Add(time.Hour)
		p := &endpoint{answer: func(_ context.Context, e consumer.Event[string]) error {
			if e.Attempt != 1 {
				panic("an attempt was counted")
			}
			if time.Now().Before(over) {
				return consumer.Outage(errors.New("connection refused"))
			}
			return nil
		}}
		c, _ := r.run(down{}, polling(doing(p), time.Minute))
		time.Sleep(59 * time.Minute)
		r.eventually("0 0 0", `SELECT (SELECT count(*) FROM outlog_attempts) || ' ' || (SELECT count(*) FROM outlog_parked WHERE state = 'dead' OR attempts > 0) || ' ' || (SELECT count(*) FROM outlog_inbox)`)
		require.Contains(t, c.Status().PausedReason, "connection refused")
		p.mu.Lock()
		asked := len(p.got)
		p.got = nil
		p.mu.Unlock()
		require.Less(t, asked, 2000, "the pause holds back what was started, too")
		time.Sleep(5 * time.Minute)
		require.NoError(t, r.wait(c, last))
		r.eventually("200", `SELECT count(*) FROM outlog_inbox`)
		for i := range 50 {
			a := fmt.Sprint("k", i, "-")
			require.Equal(t, []string{a + "1", a + "2", a + "3", a + "4"}, p.of(a)[len(p.of(a))-4:])
		}
		require.Zero(t, p.clashes)
	})
}

// TestOutageIsOneBackoff: an effect that still waits for the disk ends no outage.
func TestOutageIsOneBackoff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		slow := failpoint.At(failpoint.StoreSync, 0, func() error { time.Sleep(20 * time.Millisecond); return nil })
		db, err := store.Open(t.Context(), store.Options{Failpoint: slow, Path: emptyDB(t), Synchronous: "NORMAL"})
		require.NoError(t, err)
		events, err := outbox.Open(t.Context(), db)
		require.NoError(t, err)
		r := rigOn(t, db, events)
		var out testkit.Lines
		o := polling(doing(&endpoint{answer: func(context.Context, consumer.Event[string]) error {
			time.Sleep(200 * time.Millisecond)
			return consumer.Outage(errors.New("connection timed out"))
		}}), time.Second)
		o.Logger = slog.New(slog.NewTextHandler(&out, nil))
		r.run(down{}, o)
		for i := range 60 {
			r.append(fmt.Sprint("a", i))
			time.Sleep(250 * time.Millisecond)
		}
		require.Equal(t, 1, strings.Count(out.String(), "backing off after failures"))
		require.NotContains(t, out.String(), "work has resumed")
	})
}

// TestDefaultsOutlastAnOutage: an endpoint that is down for five minutes causes no
// dead letters, even if the handler does not return Outage.
func TestDefaultsOutlastAnOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, store.Options{})
		r.append("a", "b", "c", "a", "b")
		over := time.Now().Add(5 * time.Minute)
		p := &endpoint{answer: func(context.Context, consumer.Event[string]) error {
			if time.Now().Before(over) {
				return errors.New("connection refused")
			}
			return nil
		}}
		o := polling(doing(p), time.Minute)
		o.BackoffMin, o.BackoffMax = 0, 0
		r.run(down{}, o)
		time.Sleep(time.Hour)
		r.eventually("5", `SELECT count(*) FROM outlog_inbox`)
	})
}

// TestEffectMeetsDatabaseTrouble: a Do handler that uses the database itself is
// not to blame for it.
func TestEffectMeetsDatabaseTrouble(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, store.Options{})
		last := r.append("a")
		calls := 0
		p := &endpoint{answer: func(ctx context.Context, _ consumer.Event[string]) error {
			if calls++; calls >= 15 {
				return nil
			}
			err := r.db.Update(ctx, func(tx *store.Tx) error { return fill(ctx, tx) })
			return fmt.Errorf("note address: %w", err)
		}}
		c, _ := r.run(down{}, polling(doing(p), time.Minute))
		time.Sleep(time.Hour)
		require.NoError(t, r.wait(c, last))
		r.eventually("0", `SELECT count(*) FROM outlog_attempts`)
	})
}

// TestOwnPoolMeetsALockedDatabase: a Do handler that uses its own pool is not blamed
// for a locked database.
func TestOwnPoolMeetsALockedDatabase(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, store.Options{})
		own, err := sql.Open("sqlite", "file:"+r.db.Path())
		require.NoError(t, err)
		defer own.Close()
		last := r.append("a")
		calls := 0
		p := &endpoint{answer: func(ctx context.Context, _ consumer.Event[string]) (err error) {
			if calls++; calls >= 15 {
				return nil
			}
			require.NoError(t, r.db.Update(ctx, func(*store.Tx) error { // another caller's transaction
				_, err = own.ExecContext(ctx, `DELETE FROM effects`)
				return nil
			}))
			return fmt.Errorf("forget address: %w", err)
		}}
		c, stop := r.run(down{}, polling(doing(p), time.Minute))
		defer stop()
		time.Sleep(time.Hour)
		require.NoError(t, r.wait(c, last))
		require.Equal(t, 15, calls)
		r.eventually("0", `SELECT count(*) FROM outlog_attempts`)
	})
}

// TestEffectFailuresAreRecorded: error, panic and Goexit of a Do handler.
func TestEffectFailuresAreRecorded(t *testing.T) {
	r := newRig(t, store.Options{})
	r.append("panic", "goexit", "error", "error")
	p := &endpoint{answer: func(_ context.Context, e consumer.Event[string]) error { return trouble[e.AggregateID]() }}
	o := doing(p)
	o.MaxAttempts = 2
	c, stop := r.run(down{}, o)
	r.eventually("3", `SELECT count(*) FROM outlog_parked WHERE state = 'dead' AND attempts = 2`)
	r.eventually("4", `SELECT count(*) FROM outlog_attempts WHERE stack <> '' AND (error LIKE '%with an error value%' OR error LIKE '%Goexit%')`)
	r.eventually("blocked", `SELECT state FROM outlog_parked WHERE position = 4`)
	stop()
	require.Len(t, p.got, 6)
	require.Eventually(t, func() bool { return c.Status().Failed == 6 }, testkit.Limit, time.Millisecond, "counted after the commit that others have seen")
	require.Equal(t, uint64(6), c.Status().Handlers.Count)
}

// TestMixedRoutesKeepOrder: Apply and Do events of one aggregate wait for each
// other.
func TestMixedRoutesKeepOrder(t *testing.T) {
	r := newRig(t, store.Options{})
	var mu sync.Mutex
	var got []string
	note := func(e consumer.Event[string]) {
		mu.Lock()
		got = append(got, fmt.Sprint(e.Type, e.AggregateVersion))
		mu.Unlock()
	}
	o := options("c", failing("c", func(e consumer.Event[string]) error { note(e); return nil }))
	o.Routes = append(o.Routes, consumer.Do("Mailed", func(_ context.Context, e consumer.Event[string]) error {
		if e.Attempt == 1 && e.AggregateVersion == 4 {
			return errors.New("once more")
		}
		note(e)
		return nil
	}))
	require.NoError(t, r.db.Update(t.Context(), func(tx *store.Tx) error {
		for _, typ := range []string{"Placed", "Mailed", "Placed", "Mailed", "Mailed", "Placed"} {
			if _, err := r.log.Append(t.Context(), tx, outbox.Event{AggregateType: "order", AggregateID: "a", Type: typ, Data: ""}); err != nil {
				return err
			}
		}
		return nil
	}))
	_, stop := r.run(down{}, o)
	r.eventually("6", `SELECT count(*) FROM outlog_inbox`)
	stop()
	require.Equal(t, []string{"Placed1", "Mailed2", "Placed3", "Mailed4", "Mailed5", "Placed6"}, got)
}

// TestEffectIsCalledAgainAfterACrash: the process dies during an effect. The next one calls it
// again, with the same id and attempt, but not the effect that had ended and was not stored.
func TestEffectIsCalledAgainAfterACrash(t *testing.T) {
	r := newRig(t, store.Options{})
	r.append("a", "a", "a")
	died := make(chan struct{})
	var dies atomic.Bool
	p := &endpoint{answer: func(ctx context.Context, e consumer.Event[string]) error {
		if e.Attempt != 1 {
			return errors.New("an attempt was counted")
		}
		if e.AggregateVersion == 2 && dies.CompareAndSwap(false, true) {
			close(died)
			<-ctx.Done()
		}
		return ctx.Err()
	}}
	o := doing(p)
	o.Failpoint = failpoint.At(failpoint.ConsumerAfterHandler, 0, func() error { return errors.New("dead") })
	o.DrainTimeout = 10 * time.Millisecond
	_, stop := r.run(down{}, o)
	testkit.Receive(t, died)
	stop()
	require.Zero(t, r.count(`outlog_inbox`))
	require.Equal(t, []string{"a1", "a2"}, p.got)
	r.exec(`UPDATE outlog_consumers SET running = 1`) // the state that a killed process leaves
	o.Failpoint = nil
	_, stop = r.run(down{}, o)
	r.eventually("3", `SELECT count(*) FROM outlog_inbox`)
	stop()
	require.Equal(t, []string{"a1", "a2", "a2", "a3"}, p.got)
	require.Equal(t, p.ids[1], p.ids[2])
	require.Zero(t, p.clashes)
}

// TestCommitThatReportsAnErrorLeavesNothingRunning: the batch that started an
// effect is stored although its commit failed for the caller.
func TestCommitThatReportsAnErrorLeavesNothingRunning(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var armed atomic.Bool
		r := newRig(t, store.Options{Failpoint: func(point string) error {
			if point == "store.after-commit" && armed.CompareAndSwap(true, false) {
				return errors.New("who knows")
			}
			return nil
		}})
		p := &endpoint{}
		_, stop := r.run(down{}, doing(p))
		r.eventually("1", `SELECT count(*) FROM outlog_consumers`)
		r.exec(`UPDATE outlog_consumers SET paused = 1`)
		r.append("a")
		time.Sleep(300 * time.Millisecond) // lets the consumer become idle
		armed.Store(true)
		_ = r.db.Update(t.Context(), func(tx *store.Tx) error { // the armed one, if the consumer was not faster
			_, err := tx.ExecContext(t.Context(), `UPDATE outlog_consumers SET paused = 0`)
			return err
		})
		armed.Store(true)
		r.eventually("1", `SELECT count(*) FROM outlog_inbox`)
		armed.Store(false)
		stop()
	})
}

// TestPausedConsumerBeginsNoEffect: those that wait for a slot wait longer.
func TestPausedConsumerBeginsNoEffect(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, store.Options{})
		r.append("a", "b", "c", "d")
		entered, leave := make(chan struct{}, 10), make(chan struct{})
		p := &endpoint{answer: func(context.Context, consumer.Event[string]) error { entered <- struct{}{}; <-leave; return nil }}
		o := doing(p)
		o.Concurrency = 1
		c, _ := r.run(down{}, o)
		testkit.Receive(t, entered)
		r.exec(`UPDATE outlog_consumers SET paused = 1`)
		time.Sleep(2 * time.Second) // The status and the dispatcher notice the pause separately.
		require.True(t, c.Status().Paused)
		send(t, leave, struct{}{})
		r.eventually("1 0", `SELECT (SELECT count(*) FROM outlog_inbox) || ' ' || (SELECT count(*) FROM outlog_parked)`)
		require.Len(t, p.got, 1)
		close(leave)
		r.exec(`UPDATE outlog_consumers SET paused = 0`)
		r.eventually("4", `SELECT count(*) FROM outlog_inbox`)
	})
}

// TestRedrivenGoesFirst: under OnDead Skip, a dead event is redriven while a later one
// of its aggregate waits for a slot. It goes first.
func TestRedrivenGoesFirst(t *testing.T) {
	r := newRig(t, store.Options{})
	var repaired atomic.Bool
	entered, leave := make(chan struct{}), make(chan struct{})
	p := &endpoint{answer: func(_ context.Context, e consumer.Event[string]) error {
		switch {
		case e.AggregateID == "a" && !repaired.Load():
			return consumer.Permanent(errors.New("dead"))
		case e.AggregateID == "slow" && repaired.CompareAndSwap(false, true):
			close(entered)
			<-leave
			return consumer.Outage(errors.New("no route to host"))
		}
		return nil
	}}
	o := doing(p)
	o.OnDead, o.Concurrency = consumer.Skip, 1
	r.append("a")
	r.run(down{}, o)
	r.eventually("dead", `SELECT state FROM outlog_parked WHERE position = 1`)
	r.append("slow")
	testkit.Receive(t, entered)
	r.append("a")
	_, err := admin.Redrive(t.Context(), r.db, admin.Selector{All: true}, "")
	require.NoError(t, err)
	close(leave)
	r.eventually("3", `SELECT count(*) FROM outlog_inbox`)
	require.Equal(t, []string{"a1", "a1", "a2"}, p.of("a"))
}

// TestLaterReleasesTheRedriven: under OnDead Skip, a dead event is redriven and waits for a
// later one of its aggregate, whose handler then returns Later.
func TestLaterReleasesTheRedriven(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, store.Options{})
		var calls atomic.Int64
		p := &endpoint{answer: func(ctx context.Context, _ consumer.Event[string]) error {
			switch calls.Add(1) {
			case 1:
				return consumer.Permanent(errors.New("dead"))
			case 2:
				_, err := admin.Redrive(ctx, r.db, admin.Selector{All: true}, "")
				assert.NoError(t, err)
				return consumer.Later(errors.New("not now"), time.Second)
			}
			return nil
		}}
		o := polling(doing(p), time.Second)
		o.OnDead = consumer.Skip
		r.append("a", "a")
		r.run(nil, o)
		time.Sleep(5 * time.Second)
		require.Equal(t, []string{"a1", "a2", "a1", "a2"}, p.of("a"))
	})
}

// TestStopBeginsNoEffect: a stop waits for the effects at work, and does not
// begin those that wait for a slot.
func TestStopBeginsNoEffect(t *testing.T) {
	r := newRig(t, store.Options{})
	r.append("a", "b", "c")
	entered, leave := make(chan struct{}, 10), make(chan struct{})
	p := &endpoint{answer: func(context.Context, consumer.Event[string]) error { entered <- struct{}{}; <-leave; return nil }}
	o := doing(p)
	o.Concurrency = 1
	c, err := consumer.New(r.db, r.log, down{}, o)
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- c.Run(ctx) }()
	testkit.Receive(t, entered)
	cancel()
	send(t, leave, struct{}{})
	require.NoError(t, testkit.Receive(t, done))
	require.Len(t, p.got, 1)
	r.eventually("1 0", `SELECT (SELECT count(*) FROM outlog_inbox) || ' ' || (SELECT count(*) FROM outlog_parked)`)
	close(leave)
}

// TestDrainCutsOffSlowEffects: past the drain time a handler's context ends, and no
// attempt is counted.
func TestDrainCutsOffSlowEffects(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, store.Options{})
		r.append("a")
		p := &endpoint{answer: func(ctx context.Context, _ consumer.Event[string]) error { <-ctx.Done(); return ctx.Err() }}
		o := polling(doing(p), time.Minute)
		o.DrainTimeout, o.HandlerTimeout = 3*time.Second, time.Hour
		c, stop := r.run(down{}, o)
		time.Sleep(time.Minute)
		require.Contains(t, c.Status().Handling, "Placed ")
		require.GreaterOrEqual(t, c.Status().HandlingFor, 50*time.Second)
		require.False(t, c.Status().Overdue, "it may take an hour, and holds up no other event")
		start := time.Now()
		stop()
		require.WithinDuration(t, start.Add(3*time.Second), time.Now(), time.Second)
		r.eventually("retrying 0", `SELECT state || ' ' || attempts FROM outlog_parked`)
		r.eventually("0", `SELECT count(*) FROM outlog_attempts`)
	})
}

// TestEffectOfAnOlderGenerationIsNotRecorded: a reset elsewhere while an effect
// is under way, which then ends when nothing else happens any more.
func TestEffectOfAnOlderGenerationIsNotRecorded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, store.Options{})
		r.append("a")
		leave := make(chan struct{})
		p := &endpoint{answer: func(context.Context, consumer.Event[string]) error { <-leave; return nil }}
		_, stop := r.run(down{}, polling(doing(p), time.Second))
		synctest.Wait()
		r.exec(`UPDATE outlog_consumers SET generation = generation + 1`)
		time.Sleep(2500 * time.Millisecond) // the consumer has seen it, and that nothing else happens
		send(t, leave, struct{}{})
		time.Sleep(2 * time.Second)
		require.Len(t, p.of("a"), 2, "it is called again, for the new generation")
		r.eventually("0", `SELECT count(*) FROM outlog_inbox`)
		close(leave)
		r.eventually("1", `SELECT count(*) FROM outlog_inbox`)
		stop()
		require.Zero(t, p.clashes)
	})
}

// TestResetWaitsForEffects: a reset waits for running effects, and is refused when
// they do not end in time.
func TestResetWaitsForEffects(t *testing.T) {
	r := newRig(t, store.Options{})
	r.append("a")
	entered, leave := make(chan struct{}, 10), make(chan struct{})
	p := &endpoint{answer: func(context.Context, consumer.Event[string]) error { entered <- struct{}{}; <-leave; return nil }}
	o := doing(p)
	o.DrainTimeout = 10 * time.Millisecond
	o.Clear = func(context.Context, *store.Tx, int64) error { return nil }
	r.run(down{}, o)
	testkit.Receive(t, entered)
	require.ErrorContains(t, r.reset("beginning"), consumer.ErrEffectsRunning.Error())
	close(leave)
	r.eventually("1", `SELECT count(*) FROM outlog_inbox`)
	require.NoError(t, r.reset("beginning"))
	testkit.Receive(t, entered)
	r.eventually("1", `SELECT count(*) FROM outlog_inbox`)
}

func (r *rig) reset(to string) error {
	ctx, cancel := context.WithTimeout(context.Background(), testkit.LimitOrVirtual(20*time.Second))
	defer cancel()
	var id int64
	err := r.db.Update(ctx, func(tx *store.Tx) (err error) {
		id, err = consumer.RequestReset(ctx, tx, "c", consumer.ResetRequest{To: to}, tx.Now())
		return err
	})
	require.NoError(r.t, err)
	return consumer.AwaitReset(ctx, r.db.Reader(), id)
}

// appending is a consumer that appends one event for each it applies.
func appending(r *rig) consumer.Options {
	o := options("c", func(ctx context.Context, tx *store.Tx, e consumer.Event[string]) error {
		if err := effect(ctx, tx, "c", e); err != nil {
			return err
		}
		_, err := r.log.Append(ctx, tx, outbox.Event{AggregateType: "invoice", AggregateID: e.AggregateID, Type: "Billed", Data: e.ID})
		return err
	})
	o.Clear = func(ctx context.Context, tx *store.Tx, after int64) error {
		_, err := tx.ExecContext(ctx, `DELETE FROM effects WHERE event_id IN (SELECT event_id FROM outbox WHERE position > ?)`, after)
		return err
	}
	return o
}

// TestEffectThatAppendsDoesNotRepeatItself: a Do handler that is called again
// after a crash finds its events in the log.
func TestEffectThatAppendsDoesNotRepeatItself(t *testing.T) {
	r := newRig(t, store.Options{})
	r.append("a")
	var calls atomic.Int64
	p := &endpoint{answer: func(ctx context.Context, e consumer.Event[string]) error {
		err := r.db.Update(ctx, func(tx *store.Tx) error {
			_, err := r.log.Append(ctx, tx, outbox.Event{AggregateType: "mail", AggregateID: "1", Type: "Sent", Data: e.ID})
			return err
		})
		if calls.Add(1) == 1 {
			return errors.Join(errors.New("the answer was lost"), err)
		}
		return err
	}}
	_, stop := r.run(down{}, doing(p))
	r.eventually("1", `SELECT count(*) FROM outlog_inbox`)
	stop()
	require.Equal(t, int64(2), calls.Load())
	r.eventually("2", `SELECT count(*) FROM outbox`)
}

// TestResultNotStoredIsTwoLines: a result that cannot be stored is tried again,
// and logged when that begins and when it is over.
func TestResultNotStoredIsTwoLines(t *testing.T) {
	r := newRig(t, store.Options{})
	var out bytes.Buffer
	failures := 0 // of one effect, so of one goroutine
	o := doing(&endpoint{})
	o.Logger = slog.New(slog.NewTextHandler(&out, nil))
	o.Failpoint = func(point string) error {
		if point == failpoint.ConsumerAfterHandler {
			if failures++; failures <= 3 {
				return errors.New("disk full")
			}
		}
		return nil
	}
	c, stop := r.run(down{}, o)
	require.NoError(t, r.wait(c, r.append("a")))
	stop()
	require.Greater(t, failures, 3)
	require.Equal(t, 1, strings.Count(out.String(), "deliveries are blocked by the database"), out.String())
	require.Equal(t, 1, strings.Count(out.String(), "deliveries are stored again"), out.String())
}

// TestNoRoomHoldsUpNoApply: parked events of an Apply route are tried again while
// many external effects wait for room.
func TestNoRoomHoldsUpNoApply(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, store.Options{})
		r.cancelled("x")
		names := []string{}
		for i := range 20 {
			names = append(names, string(rune('a'+i)))
		}
		r.append(names...)
		later := consumer.RetryAfter(time.Hour, errors.New("later"))
		o := options("c", nil)
		o.Concurrency, o.BatchRows = 1, 4
		o.Routes = []consumer.Route{
			consumer.Apply("Cancelled", failing("c", func(consumer.Event[string]) error { return later })),
			consumer.Do("Placed", func(context.Context, consumer.Event[string]) error { return later }),
		}
		_, stop := r.run(down{}, o)
		r.eventually("21", `SELECT count(*) FROM outlog_parked WHERE state = 'retrying' AND attempts = 1`)
		stop()
		r.exec(`UPDATE outlog_parked SET delay_us = 0, next_attempt_at = CASE position WHEN 1 THEN 2 ELSE 1 END`)
		hang := make(chan struct{})
		o.Routes = []consumer.Route{
			consumer.Apply("Cancelled", failing("c", fine)),
			consumer.Do("Placed", func(context.Context, consumer.Event[string]) error { <-hang; return nil }),
		}
		_, stop = r.run(down{}, o)
		defer stop()
		defer close(hang)
		require.Eventually(t, func() bool { return r.effects("c") == "x1" }, 3*time.Second, 10*time.Millisecond)
	})
}

// TestStatusAfterReset: a paused consumer that was moved says where it is, and does
// not wait for its next batch.
func TestStatusAfterReset(t *testing.T) {
	r := newRig(t, store.Options{})
	c, _ := r.run(nil, polling(options("c", failing("c", fine)), 20*time.Millisecond))
	require.NoError(t, r.wait(c, r.append("a")))
	require.NoError(t, r.db.Update(t.Context(), func(tx *store.Tx) error {
		_, err := tx.ExecContext(t.Context(), `UPDATE outlog_consumers SET paused = 1`)
		return err
	}))
	require.Eventually(t, func() bool { return c.Status().Paused }, testkit.Limit, time.Millisecond)
	r.append("b", "c")
	require.NoError(t, r.db.Update(t.Context(), func(tx *store.Tx) error {
		_, err := consumer.RequestReset(t.Context(), tx, "c", consumer.ResetRequest{To: "now"}, tx.Now())
		return err
	}))
	require.Eventually(t, func() bool { return c.Status().Position == 3 }, testkit.Limit, time.Millisecond)
}
