package consumer_test

import (
	"context"
	"errors"
	"fmt"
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
	"outlog/internal/base/failpoint"
	"outlog/internal/dev/testkit"
	"outlog/internal/engine/dispatch"
	"outlog/outbox"
	"outlog/store"
)

// sender is a target's sender that keeps the positions which it has accepted.
type sender struct {
	mu       sync.Mutex
	answer   func(events []dispatch.Event) (time.Duration, dispatch.Result) // called under mu
	accepted []int64
	refused  int
}

var delivered = dispatch.Result{Verdict: dispatch.Delivered}

func (s *sender) Send(_ context.Context, events []dispatch.Event) dispatch.Result {
	s.mu.Lock()
	took, r := s.answer(events)
	for i := 0; r.OK() && i < len(events); i++ {
		s.accepted = append(s.accepted, events[i].Position)
	}
	if !r.OK() {
		s.refused++
	}
	s.mu.Unlock()
	time.Sleep(took)
	return r
}

func (s *sender) counts() (accepted, refused int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.accepted), s.refused
}

func (s *sender) positions() []int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.accepted)
}

// sending returns the options of a target with the default schedule.
func sending(s *sender, batch int, types ...string) consumer.Options {
	return sendingUpTo(3, s, batch, types...)
}

func sendingUpTo(attempts int, s *sender, batch int, types ...string) consumer.Options {
	o := polling(options("c", nil), time.Second)
	o.OutOfProcess, o.Routes = true, []consumer.Route{consumer.Dispatched(&dispatch.Settings{Sender: s,
		Schedule: dispatch.Schedule{Types: types, Concurrency: 8, Batch: batch, MaxAttempts: attempts, BackoffMin: 10 * time.Second, BackoffMax: time.Hour}})}
	return o
}

// TestBatchSizeIsRemembered: batches that time out shrink, without using up an attempt, and stay small.
func TestBatchSizeIsRemembered(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, store.Options{})
		s := &sender{answer: func(events []dispatch.Event) (time.Duration, dispatch.Result) {
			if len(events) > 30 {
				return 300 * time.Millisecond, dispatch.Result{Status: "timed out", TooLarge: true}
			}
			return time.Duration(len(events)) * 10 * time.Millisecond, delivered
		}}
		r.append(slices.Repeat([]string{"a"}, 2000)...)
		r.run(nil, sending(s, 100))
		time.Sleep(25 * time.Second)
		require.Equal(t, 2000, r.count(`outlog_inbox`))
		_, refused := s.counts()
		require.Equal(t, 2, refused)
		require.Zero(t, r.count(`outlog_attempts`))
	})
}

// TestClosedConnectionIsBlamedOnOneEvent, and on none while no other event succeeds.
func TestClosedConnectionIsBlamedOnOneEvent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, store.Options{})
		var closedAt time.Time
		s := &sender{answer: func(events []dispatch.Event) (time.Duration, dispatch.Result) {
			if events[0].AggregateID == "bad" {
				closedAt = time.Now()
			}
			if time.Since(closedAt) < time.Millisecond {
				return time.Millisecond, dispatch.Result{Verdict: dispatch.Outage, ConnectionLost: true}
			}
			return time.Millisecond, delivered
		}}
		r.append("bad")
		r.run(nil, sending(s, 1))
		time.Sleep(10 * time.Minute)
		require.Zero(t, r.count(`outlog_attempts`))
		for range 300 {
			r.append(named("good", 5)...)
			time.Sleep(time.Second)
		}
		require.Equal(t, 1500, r.count(`outlog_inbox`))
		require.Equal(t, 3, r.count(`outlog_attempts WHERE position = 1`))
		require.Equal(t, 3, r.count(`outlog_attempts`))
	})
}

// backlog parks ten events of an aggregate behind one that fails, and returns a sender that accepts all.
func backlog(r *rig) *sender {
	r.append(slices.Repeat([]string{"a"}, 10)...)
	r.cancelled("a")
	s := &sender{answer: func([]dispatch.Event) (time.Duration, dispatch.Result) { return 0, dispatch.Result{} }}
	_, stop := r.run(nil, sending(s, 1))
	r.eventually("11", `SELECT count(*) FROM outlog_parked`)
	stop()
	return &sender{answer: func([]dispatch.Event) (time.Duration, dispatch.Result) { return 0, delivered }}
}

// TestNarrowerTypesApplyToParkedEvents, and wider ones leave them out.
func TestNarrowerTypesApplyToParkedEvents(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, store.Options{})
		s := backlog(r)
		for _, types := range []string{"Cancelled", "*"} {
			_, stop := r.run(nil, sending(s, 1, types))
			time.Sleep(time.Second)
			stop()
			require.Equal(t, []int64{11}, s.positions())
			require.Zero(t, r.count(`outlog_parked`))
		}
	})
}

// TestNarrowerTypesAndALateEvent: it was not waiting when the types changed, as if it had been in
// flight. It is left out, unless an operator has redriven it.
func TestNarrowerTypesAndALateEvent(t *testing.T) {
	for _, redriven := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			r := newRig(t, store.Options{})
			s, want := backlog(r), []int64{11}
			r.exec(`UPDATE outlog_parked SET state = 'dead' WHERE position = 1`)
			_, stop := r.run(nil, sending(s, 1, "Cancelled"))
			time.Sleep(time.Second)
			if redriven {
				stop()
				_, err := admin.Redrive(t.Context(), r.db, admin.Selector{Consumer: "c"}, "")
				require.NoError(t, err)
				want = []int64{1, 11}
				_, stop = r.run(nil, sending(s, 1, "Cancelled"))
			} else {
				r.exec(`UPDATE outlog_parked SET state = 'retrying' WHERE position = 1`)
			}
			time.Sleep(time.Minute)
			stop()
			require.Equal(t, want, s.positions())
		})
	}
}

// TestResetToNowSkipsParkedEvents: the console sends the position of the head for "now".
func TestResetToNowSkipsParkedEvents(t *testing.T) {
	for _, now := range []string{"now", "11"} {
		synctest.Test(t, func(t *testing.T) {
			r := newRig(t, store.Options{})
			s := backlog(r)
			r.run(nil, sending(s, 1))
			require.NoError(t, r.reset(now))
			r.append("a")
			time.Sleep(time.Minute)
			require.Equal(t, []int64{12}, s.positions())
		})
	}
}

// TestNoCallAfterPause although the dispatcher's own goroutine has not seen the pause.
func TestNoCallAfterPause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, store.Options{})
		s := &sender{answer: func([]dispatch.Event) (time.Duration, dispatch.Result) { return time.Millisecond, delivered }}
		r.append(slices.Repeat([]string{"a"}, 500)...)
		o, slow := sending(s, 1), atomic.Bool{}
		o.Failpoint = failpoint.At(failpoint.ConsumerAfterCommit, 0, func() error {
			if slow.CompareAndSwap(false, true) {
				time.Sleep(time.Second)
			}
			return nil
		})
		r.run(nil, o)
		time.Sleep(200 * time.Millisecond)
		_, err := admin.Pause(t.Context(), r.db, "c", "")
		require.NoError(t, err)
		before, _ := s.counts()
		time.Sleep(5 * time.Second)
		after, _ := s.counts()
		require.Equal(t, before, after)
		require.Equal(t, after, r.count(`outlog_inbox`))
	})
}

// TestLongLineKeepsNoOtherOut: an aggregate that fills the window gets rows only if another one waits.
func TestLongLineKeepsNoOtherOut(t *testing.T) {
	testkit.OnlyWhole(t)
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, store.Options{})
		s := &sender{answer: func([]dispatch.Event) (time.Duration, dispatch.Result) { return 100 * time.Millisecond, delivered }}
		r.append(slices.Repeat([]string{"long"}, 9000)...)
		r.run(nil, sending(s, 1))
		time.Sleep(time.Second)
		require.Zero(t, r.count(`outlog_parked`))
		other := r.append("other")
		time.Sleep(time.Second)
		require.Equal(t, 1, r.count(fmt.Sprint(`outlog_inbox WHERE position = `, other)))
	})
}

// TestBatchPassesNoDeadEvent that an operator has put between two blocked ones.
func TestBatchPassesNoDeadEvent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, store.Options{})
		s := backlog(r)
		r.exec(`UPDATE outlog_parked SET attempts = 0, failed_at = 0, next_attempt_at = 0, state = iif(position = 4, 'dead', state)`)
		r.run(nil, sending(s, 100))
		time.Sleep(time.Minute)
		require.Equal(t, []int64{1, 2, 3}, s.positions())
	})
}

// TestClaimedEventsWaitForTheDisk: a transaction may park events that are not on disk yet.
func TestClaimedEventsWaitForTheDisk(t *testing.T) {
	var syncs atomic.Int64
	db, err := store.Open(t.Context(), store.Options{Failpoint: failpoint.At(failpoint.StoreSync, 0, func() error { syncs.Add(1); return nil }), Path: emptyDB(t), Synchronous: "NORMAL"})
	require.NoError(t, err)
	events, err := outbox.Open(t.Context(), db)
	require.NoError(t, err)
	r := rigOn(t, db, events)
	r.append("a", "a", "a")
	require.NoError(t, db.Durable(1))
	r.exec(`INSERT INTO outlog_consumers (name, position, start_position, types, created_at, updated_at) VALUES ('c', 4, 0, '["*"]', 0, 0)`)
	r.append("a")
	r.exec(`INSERT INTO outlog_parked (consumer, event_id, position, aggregate_type, aggregate_id, state, next_attempt_at, parked_at)
		SELECT 'c', event_id, position, aggregate_type, aggregate_id, iif(position = 1, 'retrying', 'blocked'), 0, 0 FROM outbox`)
	before := syncs.Load()
	r.run(nil, sending(&sender{answer: func([]dispatch.Event) (time.Duration, dispatch.Result) {
		if syncs.Load() == before {
			t.Error("a batch was sent before its last event was on disk")
		}
		return 0, delivered
	}}, 100))
	r.eventually("4", `SELECT count(*) FROM outlog_inbox`)
}

// TestRowsFirstWithoutATail: if the tail cannot be written, each success is stored before its aggregate continues.
func TestRowsFirstWithoutATail(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, store.Options{})
		s := &sender{}
		s.answer = func(events []dispatch.Event) (time.Duration, dispatch.Result) {
			if stored := r.count(`outlog_inbox`); events[0].Position > 1 && int64(stored) != events[0].Position-1 {
				t.Errorf("event %d was sent with %d stored", events[0].Position, stored)
			}
			return 0, delivered
		}
		_, stop := r.run(nil, sending(s, 1))
		r.append("a")
		time.Sleep(time.Second)
		tails, err := filepath.Glob(r.db.Path() + "-tail-*")
		require.NoError(t, err)
		require.Len(t, tails, 1)
		stop()
		require.NoFileExists(t, tails[0])
		r.run(nil, sending(s, 1))
		time.Sleep(time.Second)
		require.NoError(t, os.Mkdir(tails[0], 0o700))
		r.append(slices.Repeat([]string{"a"}, 20)...)
		r.eventually("21", `SELECT count(*) FROM outlog_inbox`)
	})
}

// TestFollowing: a handler finishes the next events of its aggregate together with its own.
func TestFollowing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, store.Options{})
		r.append(slices.Repeat([]string{"a"}, 7)...)
		var calls []string
		r.run(nil, anyOptions(nil, func(ctx context.Context, e consumer.Event[[]byte]) error {
			call, response := fmt.Sprint(e.Position), consumer.Response{}
			for next := range consumer.Following(ctx, 3) {
				if call += fmt.Sprint(next.Position); len(response.Followers) < 2 {
					response.Followers = append(response.Followers, consumer.Follower{ID: next.ID, Position: next.Position, Skipped: next.Position == 2})
				}
			}
			if consumer.Report(ctx, response); e.Position == 4 && e.Attempt == 1 {
				calls = append(calls, call)
				return errors.New("once more")
			}
			calls = append(calls, call)
			return nil
		}))
		r.eventually("7 1", `SELECT count(*) || ' ' || count(*) FILTER (WHERE applied_at = 0) FROM outlog_inbox`)
		require.Equal(t, []string{"1234", "4567", "4", "567"}, calls)
	})
}
