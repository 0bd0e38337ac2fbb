package relay_test

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/outbox"
	"outlog/relay"
	"outlog/store"
)

// later appends an event that is not delivered before wait has passed.
func later(r *rig, aggregate string, wait time.Duration) {
	require.NoError(r.t, r.db.Update(context.Background(), func(tx *store.Tx) error {
		_, err := r.log.Append(context.Background(), tx, outbox.Event{AggregateType: "order", AggregateID: aggregate, Type: "Placed", Data: 1, NotBefore: tx.Now().Add(wait)})
		return err
	}))
}

// TestDelayedEvent: it is not published before its time, nor are the later events of its
// aggregate, also when one of these has been waiting for something else; others go on.
func TestDelayedEvent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newLog(t)
		pub := &memory{first: 1}
		r.of("a")
		later(r, "a", time.Hour)
		r.of("b", "a")
		later(r, "a", 2*time.Hour)
		r.of("a")
		later(r, "b", 90*time.Minute)
		o := quick
		o.Poll = time.Minute
		_, stop := r.start(pub, o)
		begun := time.Now()
		time.Sleep(59 * time.Minute)
		require.Equal(t, []string{"a/1", "b/1"}, r.stream(pub))
		require.Equal(t, []string{"a/2 delayed 0", "a/3 blocked 0", "a/4 delayed 0", "a/5 blocked 0", "b/2 delayed 0"}, r.parked())
		stop()

		_, stop = r.start(pub, o) // a restart makes no difference
		time.Sleep(time.Until(begun.Add(time.Hour - time.Second)))
		require.Len(t, r.stream(pub), 2)
		time.Sleep(2 * time.Second)
		require.Equal(t, []string{"a/1", "b/1", "a/2", "a/3"}, r.stream(pub))
		time.Sleep(31 * time.Minute)
		require.Equal(t, []string{"a/1", "b/1", "a/2", "a/3", "b/2"}, r.stream(pub))
		time.Sleep(31 * time.Minute)
		require.Equal(t, []string{"a/1", "b/1", "a/2", "a/3", "b/2", "a/4", "a/5"}, r.stream(pub))
		require.Empty(t, r.parked())
		stop()
	})
}

// TestPublishAfterDelayedEvent: an event published after a delayed one does not claim to follow it,
// or a mirror would miss it; after a restart, and on a new stream.
func TestPublishAfterDelayedEvent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, s := newLog(t), &memory{first: 1}
		o := relay.Options{MaxAge: time.Hour}
		later(r, "a", time.Hour)
		r.relay(s, o)
		for range 2 {
			r.of("b")
			r.relay(s, o)
			require.Zero(t, s.msgs[0].Prev)
			*s = memory{}
		}
	})
}

// TestBlockedEventKeepsItsDelay: one that waited for a refused event still waits for its time.
func TestBlockedEventKeepsItsDelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newLog(t)
		pub := &scripted{Publisher: &memory{first: 1}, fault: only("a", 1, refused)}
		r.of("a")
		o := slow
		o.Poll = time.Minute
		_, stop := r.start(pub, o)
		time.Sleep(time.Second)
		later(r, "a", 3*time.Hour)
		time.Sleep(time.Second)
		require.Equal(t, []string{"a/1 retrying 1", "a/2 blocked 0"}, r.parked())
		pub.set(nil)
		time.Sleep(2 * time.Hour)
		require.Equal(t, []string{"a/1"}, r.stream(pub))
		require.Equal(t, []string{"a/2 delayed 0"}, r.parked())
		time.Sleep(2 * time.Hour)
		require.Equal(t, []string{"a/1", "a/2"}, r.stream(pub))
		stop()
	})
}

// TestDelayedEventsHoldUpNoRetry: events that waited for refused ones, and have to wait on,
// cost those that are due no time.
func TestDelayedEventsHoldUpNoRetry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newLog(t)
		pub := &scripted{Publisher: &memory{first: 1}, fault: refused}
		r.of("a", "b", "c")
		o := quick
		o.Poll, o.MaxAttempts = time.Minute, 1000
		_, stop := r.start(pub, o)
		time.Sleep(5 * time.Millisecond)
		for _, aggregate := range []string{"a", "b", "c"} {
			later(r, aggregate, time.Hour)
		}
		time.Sleep(5 * time.Millisecond)
		pub.set(nil)
		time.Sleep(10 * time.Second)
		require.Equal(t, []string{"a/2 delayed 0", "b/2 delayed 0", "c/2 delayed 0"}, r.parked())
		stop()
	})
}

// TestDelayedEventsAreNotStuck: how many events wait for their time says nothing
// about the broker, which here takes all but one.
func TestDelayedEventsAreNotStuck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newLog(t)
		for range 20 {
			later(r, "late", time.Hour)
		}
		r.of("a", "b")
		o := quick
		o.Poll = time.Minute
		_, stop := r.start(&scripted{Publisher: &memory{first: 1}, fault: only("a", 1, timesOut)}, o)
		time.Sleep(100 * time.Millisecond)
		r.eventually(1, `SELECT count(*) FROM outbox_status WHERE state = 'published' AND aggregate_id = 'b'`)
		stop()
	})
}

// windows notes how many events are appended at once. It may lose an answer.
type windows struct {
	relay.Publisher
	sizes []int
	lose  bool
}

func (w *windows) Append(ctx context.Context, base uint64, msgs []relay.Message) (int, error) {
	w.sizes = append(w.sizes, len(msgs))
	n, err := w.Publisher.Append(ctx, base, msgs)
	if w.lose {
		w.lose = false
		return 0, relay.ErrOutage
	}
	return n, err
}

// TestScheduledForOneMoment: they are published together, once, whether the answer arrives or
// not; the events that they block go with them.
func TestScheduledForOneMoment(t *testing.T) {
	for name, lose := range map[string]bool{"answered": false, "answer lost": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newLog(t)
				pub := &memory{first: 1}
				w := &windows{Publisher: pub, lose: lose}
				var want []string
				for i := range 20 {
					later(r, fmt.Sprint(i), time.Hour)
					want = append(want, fmt.Sprint(i, "/1"))
				}
				r.of("7")
				o := quick
				o.Poll = time.Minute
				_, stop := r.start(w, o)
				time.Sleep(59 * time.Minute)
				require.Empty(t, r.stream(pub))
				time.Sleep(3 * time.Minute)
				require.ElementsMatch(t, append(want, "7/2"), r.stream(pub))
				require.Equal(t, []int{21}, w.sizes)
				require.Empty(t, r.parked())
				stop()
			})
		})
	}
}
