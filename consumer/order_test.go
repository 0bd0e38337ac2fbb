package consumer_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/admin"
	"outlog/internal/dev/testkit"
	"outlog/internal/engine/dispatch"
	"outlog/internal/engine/parked"
	"outlog/internal/maintenance/delivery"
	"outlog/outbox"
	"outlog/store"
)

// reloadable is a target whose settings a test changes.
type reloadable struct {
	settings atomic.Pointer[dispatch.Settings]
	changed  chan struct{}
}

func (x *reloadable) Settings() *dispatch.Settings { return x.settings.Load() }
func (x *reloadable) Changed() <-chan struct{}     { return x.changed }

func (x *reloadable) setTypes(types ...string) {
	s := *x.Settings()
	s.Types = types
	x.settings.Store(&s)
	select {
	case x.changed <- struct{}{}:
	default:
	}
}

func newReloadable(s *sender, batch int, types ...string) *reloadable {
	x := &reloadable{changed: make(chan struct{}, 1)}
	x.settings.Store(&dispatch.Settings{Sender: s,
		Schedule: dispatch.Schedule{Types: types, Concurrency: 4, Batch: batch, MaxAttempts: 100, BackoffMin: time.Second, BackoffMax: time.Second}})
	return x
}

func (x *reloadable) options() consumer.Options {
	o := polling(options("c", nil), time.Second)
	o.OutOfProcess = true
	o.Routes = []consumer.Route{consumer.Dispatched(x)}
	return o
}

// add appends events in one transaction, and returns them.
func (r *rig) add(events ...outbox.Event) (added []outbox.Appended) {
	r.t.Helper()
	require.NoError(r.t, r.db.Update(context.Background(), func(tx *store.Tx) (err error) {
		added, err = r.log.Append(context.Background(), tx, events...)
		return err
	}))
	return added
}

func orderEvent(aggregate, eventType string) outbox.Event {
	return outbox.Event{AggregateType: "order", AggregateID: aggregate, Type: eventType, Data: aggregate}
}

func (r *rig) number(query string) (n int64) {
	r.t.Helper()
	require.NoError(r.t, r.db.Reader().QueryRow(query).Scan(&n))
	return n
}

// TestRandomWiderTypes adds a type at a random moment of a backlog, by a reload or a restart. No event
// follows a newer one of its aggregate. After the cursor, an event is left out only for that reason, and counted.
func TestRandomWiderTypes(t *testing.T) {
	seed := testkit.Seed(t)
	var leftOutInAll int64
	for n := range testkit.Sized(4, 40) {
		synctest.Test(t, func(t *testing.T) {
			random := rand.New(rand.NewPCG(seed, uint64(n)))
			r := newRig(t, store.Options{})
			events := slices.Repeat([]outbox.Event{orderEvent("busy", "Shipped")}, 200)
			for range 150 {
				events = append(events, orderEvent(fmt.Sprint(random.IntN(25)), []string{"Placed", "Shipped"}[random.IntN(2)]))
			}
			r.add(events...)
			calls := rand.New(rand.NewPCG(seed, uint64(1000+n)))
			mayArriveUntil := map[int64]time.Time{} // the end of the latest call with each position
			answer := func(call []dispatch.Event) (time.Duration, dispatch.Result) {
				switch luck := calls.IntN(10); {
				case slices.ContainsFunc(call, func(e dispatch.Event) bool { return e.AggregateID == "busy" }):
					return 100 * time.Millisecond, delivered
				case luck < 2:
					return 10 * time.Millisecond, dispatch.Result{Status: "answered 500"}
				case luck < 3:
					return 2 * time.Second, delivered
				}
				return 50 * time.Millisecond, delivered
			}
			s := &sender{answer: func(call []dispatch.Event) (time.Duration, dispatch.Result) {
				took, result := answer(call)
				for _, e := range call {
					mayArriveUntil[e.Position] = time.Now().Add(took)
				}
				return took, result
			}}
			target := newReloadable(s, 1+2*(n%2), "Shipped")
			_, stop := r.run(nil, target.options())
			time.Sleep(time.Duration(100+random.IntN(2500)) * time.Millisecond)
			if n%3 == 0 {
				stop()
				target.setTypes()
				r.run(nil, target.options())
			} else {
				target.setTypes()
			}
			synctest.Wait()
			sentBefore := s.positions()
			s.mu.Lock()
			for position, end := range mayArriveUntil {
				if !end.Before(time.Now()) { // the target cannot know yet that this call will fail
					sentBefore = append(sentBefore, position)
				}
			}
			s.mu.Unlock()
			time.Sleep(10 * time.Minute)

			last := map[string]int64{}
			for _, position := range s.positions() {
				aggregate := events[position-1].AggregateID
				require.Less(t, last[aggregate], position, "history %d, aggregate %s", n, aggregate)
				last[aggregate] = position
			}
			cursor := r.number(`SELECT coalesce(max(through_position), 0) FROM outlog_skips`)
			var leftOut int64
			for position := cursor + 1; position <= int64(len(events)); position++ {
				if e := events[position-1]; !slices.Contains(s.positions(), position) {
					leftOut++
					require.Equal(t, "Placed", e.Type)
					require.True(t, slices.ContainsFunc(sentBefore, func(p int64) bool { return p > position && events[p-1].AggregateID == e.AggregateID }),
						"history %d: position %d was left out without need", n, position)
				}
			}
			counted, _, err := delivery.CountOvertaken(t.Context(), r.db.Reader(), "c", 0)
			require.NoError(t, err)
			require.Equal(t, leftOut, counted)
			passedOver, _, err := delivery.CountSkippedOfNewTypes(t.Context(), r.db.Reader(), "c", `["Shipped"]`)
			require.NoError(t, err)
			require.EqualValues(t, len(events)-len(s.positions()), passedOver+counted, "history %d: each event is sent or counted", n)
			leftOutInAll += leftOut
		})
	}
	require.Positive(t, leftOutInAll)
}

// TestNewRouteAfterAKill: a success that only the tail knows has overtaken an event too, and a Go
// consumer refuses to leave that event out unless it is told to.
func TestNewRouteAfterAKill(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, store.Options{})
		r.add(orderEvent("a", "Shipped"), orderEvent("b", "Placed"), orderEvent("b", "Shipped"), orderEvent("c", "Placed"))
		var mu sync.Mutex
		var got []int64
		handle := func(ctx context.Context, e consumer.Event[string]) error {
			mu.Lock()
			defer mu.Unlock()
			got = append(got, e.Position)
			return nil
		}
		handled := func() []int64 {
			mu.Lock()
			defer mu.Unlock()
			return slices.Clone(got)
		}
		var stores atomic.Bool
		o := polling(options("c", nil), time.Second)
		o.Routes = []consumer.Route{consumer.Do("Shipped", handle)}
		o.Failpoint = func(point string) error {
			if point == "consumer.after-handler" && !stores.Load() {
				return store.ErrUnavailable
			}
			return nil
		}
		_, stop := r.run(nil, o)
		time.Sleep(time.Second)
		stop()
		require.ElementsMatch(t, []int64{1, 3}, handled())
		require.Zero(t, r.count(`outlog_inbox`))

		stores.Store(true)
		o.Routes = append(o.Routes, consumer.Do("Placed", handle))
		c, err := consumer.New(r.db, r.log, nil, o)
		require.NoError(t, err)
		require.ErrorIs(t, c.Run(t.Context()), consumer.ErrNewTypes)
		o.NewTypes = consumer.FromNow
		r.run(nil, o)
		time.Sleep(time.Second)
		require.ElementsMatch(t, []int64{1, 3, 4}, handled())
	})
}

// TestUnreadableAckLog: a tail that cannot be read stops nothing.
func TestUnreadableAckLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, store.Options{})
		s := &sender{answer: func([]dispatch.Event) (time.Duration, dispatch.Result) { return 0, delivered }}
		_, stop := r.run(nil, sending(s, 1))
		r.append("a")
		time.Sleep(time.Second)
		tails, err := filepath.Glob(r.db.Path() + "-tail-*")
		require.NoError(t, err)
		stop()
		require.NoError(t, os.MkdirAll(filepath.Join(tails[0], "in the way"), 0o700))
		r.append("a", "b")
		r.run(nil, sending(s, 1))
		time.Sleep(time.Second)
		require.ElementsMatch(t, []int64{1, 2, 3}, s.positions())
	})
}

// TestResetToNowIsAsOfTheRequest: a reset skips exactly the events that the log had when it was requested
// and that were not in flight, whether the consumer runs or starts later, and whichever version asked.
func TestResetToNowIsAsOfTheRequest(t *testing.T) {
	for _, how := range []string{"running", "stopped", "by an earlier version"} {
		synctest.Test(t, func(t *testing.T) {
			r := newRig(t, store.Options{})
			s := &sender{answer: func([]dispatch.Event) (time.Duration, dispatch.Result) { return 3 * time.Second, delivered }}
			r.append(named("a", 30)...)
			_, stop := r.run(nil, sending(s, 1))
			time.Sleep(100 * time.Millisecond)
			if how != "running" {
				stop()
			}
			want := s.positions()
			require.Len(t, want, 8)
			_, err := admin.RequestReset(t.Context(), r.db, "c", consumer.ResetRequest{To: "now"})
			require.NoError(t, err)
			if how == "by an earlier version" {
				r.exec(`UPDATE outlog_requests SET argument = json_remove(argument, '$.head')`)
			}
			time.Sleep(time.Millisecond)
			last := r.append(named("a", 20)...)
			for p := last - 19; p <= last; p++ {
				want = append(want, p)
			}
			if how != "running" {
				r.run(nil, sending(s, 1))
			}
			time.Sleep(time.Minute)
			require.ElementsMatch(t, want, s.positions(), how)
		})
	}
}

// TestResetSparesWhatIsAskedForLater: a reset that waits for the next start skips a retry or a resend
// only if that came before the request.
func TestResetSparesWhatIsAskedForLater(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, store.Options{})
		refusing := &sender{answer: func(call []dispatch.Event) (time.Duration, dispatch.Result) {
			if call[0].Type == "Refused" {
				return 0, dispatch.Result{Status: "answered 500"}
			}
			return 0, delivered
		}}
		events := r.add(orderEvent("a", "Refused"), orderEvent("b", "Placed"), orderEvent("c", "Refused"), orderEvent("d", "Placed"))
		_, stop := r.run(nil, sendingUpTo(1, refusing, 1))
		time.Sleep(time.Second)
		stop()
		askFor := func(dead, sent outbox.Appended) {
			n, err := admin.Redrive(t.Context(), r.db, admin.Selector{EventID: dead.ID}, "")
			require.NoError(t, err)
			require.Equal(t, 1, n)
			resent, err := admin.Resend(t.Context(), r.db, "c", sent.ID, "")
			require.NoError(t, err)
			require.True(t, resent)
		}
		askFor(events[0], events[1])
		_, err := admin.RequestReset(t.Context(), r.db, "c", consumer.ResetRequest{To: "now"})
		require.NoError(t, err)
		askFor(events[2], events[3])

		s := &sender{answer: func([]dispatch.Event) (time.Duration, dispatch.Result) { return 0, delivered }}
		r.run(nil, sending(s, 1))
		time.Sleep(time.Minute)
		require.ElementsMatch(t, []int64{3, 4}, s.positions())
	})
}

// TestDiscardUndoesARetry: giving up failing events takes dead ones that were retried, and none that has only waited.
func TestDiscardUndoesARetry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, store.Options{})
		refusing := &sender{answer: func([]dispatch.Event) (time.Duration, dispatch.Result) {
			return 0, dispatch.Result{Status: "answered 500"}
		}}
		r.append("a", "b", "a")
		_, stop := r.run(nil, sendingUpTo(1, refusing, 1))
		time.Sleep(time.Second)
		stop()
		n, err := admin.Redrive(t.Context(), r.db, admin.Selector{All: true}, "")
		require.NoError(t, err)
		require.Equal(t, 2, n)
		discarded, err := admin.Discard(t.Context(), r.db, admin.Selector{All: true, States: admin.Dead | admin.Retrying}, "a mistake")
		require.NoError(t, err)
		require.Equal(t, 2, discarded.Count)

		s := &sender{answer: func([]dispatch.Event) (time.Duration, dispatch.Result) { return 0, delivered }}
		r.run(nil, sending(s, 1))
		time.Sleep(time.Minute)
		require.Equal(t, []int64{3}, s.positions())
	})
}

// TestResetToNowUndoesNothing: a consumer that has passed the position of the request stays where it is.
func TestResetToNowUndoesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, store.Options{})
		r.append("a", "a", "a")
		r.run(nil, polling(options("c", failing("c", fine)), time.Second))
		time.Sleep(time.Second)
		p, err := admin.RequestResetAsOf(t.Context(), r.db, "c", consumer.ResetRequest{To: "now"}, 1)
		require.NoError(t, err)
		result, err := p.Wait(t.Context())
		require.NoError(t, err)
		require.EqualValues(t, 3, result.To)
		require.Equal(t, 3, r.count(`effects`))
	})
}

// TestRowBehindACallIsNotDue: while a resent event is in flight, the retry of a later one causes no checkpoints.
func TestRowBehindACallIsNotDue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, store.Options{})
		var took time.Duration
		s := &sender{answer: func(call []dispatch.Event) (time.Duration, dispatch.Result) {
			if call[0].Position == 2 {
				return 0, dispatch.Result{Status: "answered 500"}
			}
			return took, delivered
		}}
		first := r.add(orderEvent("a", "Placed"), orderEvent("a", "Placed"))[0]
		o := sending(s, 1)
		var commits atomic.Int64
		o.Failpoint = func(point string) error {
			if point == "consumer.after-commit" && commits.Add(1) > 100 { // lets the virtual time pass
				return errors.New("too many checkpoints")
			}
			return nil
		}
		r.run(nil, o)
		time.Sleep(time.Second)
		s.mu.Lock()
		took = 25 * time.Second
		s.mu.Unlock()
		resent, err := admin.Resend(t.Context(), r.db, "c", first.ID, "")
		require.NoError(t, err)
		require.True(t, resent)
		time.Sleep(20 * time.Second)
		require.Less(t, commits.Load(), int64(15))
		time.Sleep(10 * time.Second)
		_, refused := s.counts()
		require.Equal(t, 2, refused, "the retry follows the resent event")
	})
}

// TestFastAggregateOvertakesASlowOne: when two aggregates share a backlog that is larger than the window,
// the fast one does not wait for the slow one.
func TestFastAggregateOvertakesASlowOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, store.Options{})
		var fast atomic.Int64
		s := &sender{answer: func(call []dispatch.Event) (time.Duration, dispatch.Result) {
			if call[0].AggregateID == "slow" {
				return 900 * time.Millisecond, delivered
			}
			fast.Add(1)
			return 10 * time.Millisecond, delivered
		}}
		var events []outbox.Event
		for i := range 120 {
			events = append(events, outbox.Event{AggregateType: "order", AggregateID: []string{"slow", "fast"}[i%2], Type: "Placed",
				ContentType: "text/plain", Payload: make([]byte, 300<<10)})
		}
		r.add(events...)
		r.run(nil, sending(s, 1))
		time.Sleep(800 * time.Millisecond) // the slow one has not finished an event yet
		require.EqualValues(t, 60, fast.Load())
	})
}

// TestRetryKeepsTheThrottle: an action on events leaves the pace that a limit has taught, and a resume ends it.
func TestRetryKeepsTheThrottle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, store.Options{})
		s := &sender{answer: func(call []dispatch.Event) (time.Duration, dispatch.Result) {
			if call[0].Position == 1 {
				return 0, delivered
			}
			return 0, dispatch.Result{Verdict: dispatch.RateLimited, Code: 429, Status: "answered 429"}
		}}
		first := r.add(orderEvent("first", "Placed"))[0]
		r.append(named("a", 100)...)
		r.run(nil, sending(s, 1))
		callsAfter := func(act func() error) int {
			time.Sleep(time.Minute)
			p, err := parked.ReadProgress(t.Context(), r.db.Reader(), "c")
			require.NoError(t, err)
			require.Positive(t, p.SendInterval)
			_, before := s.counts()
			require.NoError(t, act())
			time.Sleep(500 * time.Millisecond)
			_, after := s.counts()
			return after - before
		}
		require.LessOrEqual(t, callsAfter(func() error {
			_, err := admin.Redrive(t.Context(), r.db, admin.Selector{Consumer: "c"}, "")
			return err
		}), 1)
		require.GreaterOrEqual(t, callsAfter(func() error {
			_, _, err := admin.ResumeAndRetry(t.Context(), r.db, "c", "")
			return err
		}), 8)
		require.LessOrEqual(t, callsAfter(func() error {
			_, err := admin.Resend(t.Context(), r.db, "c", first.ID, "")
			return err
		}), 1)
	})
}
