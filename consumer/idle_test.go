package consumer_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/store"
)

// TestIdleConsumerIsWoken: after minutes without a commit it still applies within
// Poll events that the stream does not deliver, and sees within Poll what another
// program does to it.
func TestIdleConsumerIsWoken(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, store.Options{})
		watching, stopWatch := context.WithCancel(t.Context())
		defer stopWatch()
		go func() { _ = r.db.Run(watching) }()
		o := options("a", failing("a", fine))
		o.Poll = time.Second
		c, stop := r.run(newScript(), o)
		defer stop()
		quiet := 5*time.Minute + 30*time.Second // between two looks of an idle consumer

		time.Sleep(quiet)
		r.append("x")
		time.Sleep(o.Poll)
		require.Equal(t, "x1", r.effects("a"))

		time.Sleep(quiet)
		other := r.db.OpenSQL()
		defer other.Close()
		_, err := other.Exec(`UPDATE outlog_consumers SET paused = 1`)
		require.NoError(t, err)
		time.Sleep(o.Poll + 5*time.Second) // a bubble gets no kernel notifications, so the store polls
		require.True(t, c.Status().Paused)
	})
}

// TestCommitsPutOffNoLook: a consumer looks at the log every Poll, however often others commit.
func TestCommitsPutOffNoLook(t *testing.T) {
	for _, poll := range []time.Duration{time.Second, time.Minute} {
		synctest.Test(t, func(t *testing.T) {
			r := newRig(t, store.Options{})
			o := polling(options("a", failing("a", fine)), poll)
			_, stop := r.run(newScript(), o)
			defer stop()
			time.Sleep(5 * time.Minute)
			r.append("x")
			for range 10 {
				time.Sleep(poll / 10)
				r.exec(`UPDATE outlog_consumers SET updated_at = updated_at + 1`)
			}
			require.Equal(t, "x1", r.effects("a"))
		})
	}
}

// TestNotIdleWithParkedEvents: a step of the clock is noticed however long the
// database has been idle.
func TestNotIdleWithParkedEvents(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var back atomic.Int64
		r := newRig(t, store.Options{Now: func() time.Time { return time.Now().Add(-time.Duration(back.Load())) }})
		r.append("x")
		o := options("a", failing("a", func(e consumer.Event[string]) error {
			if e.Attempt == 1 {
				return consumer.RetryAfter(time.Hour, errors.New("not yet"))
			}
			return nil
		}))
		o.Poll = time.Second
		_, stop := r.run(newScript(), o)
		defer stop()
		time.Sleep(5*time.Minute + 30*time.Second)
		require.Empty(t, r.effects("a"))
		back.Store(int64(10 * time.Hour))
		time.Sleep(6 * o.Poll)
		require.Equal(t, "x1", r.effects("a"))
	})
}

// TestTroubleEndsWithoutNews: a consumer that could not read the log is healthy again
// once it can, even without new events.
func TestTroubleEndsWithoutNews(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, store.Options{})
		c, _ := r.run(nil, polling(options("c", failing("c", fine)), 20*time.Millisecond))
		require.NoError(t, r.wait(c, r.append("a")))
		r.exec(`ALTER TABLE outbox RENAME TO gone`)
		require.Eventually(t, func() bool { return !c.Status().TroubleSince.IsZero() }, 5*time.Second, time.Millisecond)
		r.exec(`ALTER TABLE gone RENAME TO outbox`)
		require.Eventually(t, func() bool { return c.Status().TroubleSince.IsZero() }, 5*time.Second, time.Millisecond, "%+v", c.Status())
	})
}
