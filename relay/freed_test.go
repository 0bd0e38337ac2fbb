package relay_test

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/engine/parked"
	"outlog/outbox"
	"outlog/relay"
	"outlog/store"
)

// The log is never quiet in these tests: a relay must not need that to find an event
// that waits for nothing any more.

// busy keeps appending events of another aggregate until ok or 5 s are over.
func (r *rig) busy(ok func() bool) bool {
	for range 80 {
		time.Sleep(60 * time.Millisecond)
		r.of("traffic")
		if ok() {
			return true
		}
	}
	return false
}

func (r *rig) isPublished(aggregate string, version int) func() bool {
	return func() bool {
		var n int
		err := r.db.Reader().QueryRow(`SELECT count(*) FROM outbox_status s JOIN outbox o USING (event_id)
			WHERE s.state = 'published' AND o.aggregate_id = ? AND o.aggregate_version = ?`, aggregate, version).Scan(&n)
		return err == nil && n == 1
	}
}

// often are options for a relay that tries again soon.
func often() relay.Options {
	return relay.Options{RetryMin: time.Millisecond, RetryMax: 2 * time.Millisecond, BackoffMax: time.Millisecond, Poll: 200 * time.Millisecond}
}

// TestFreedUnderSkip: the broker never answers for a/1, which becomes dead. With Skip, a/2 goes on.
func TestFreedUnderSkip(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newLog(t)
		o := often()
		o.MaxAttempts, o.OnDead = 3, relay.Skip
		o.RetryMin, o.RetryMax = 100*time.Millisecond, 100*time.Millisecond
		pub := &scripted{Publisher: &memory{}, fault: only("a", 1, timesOut)}
		r.of("a", "a")
		r.start(pub, o)
		require.True(t, r.busy(func() bool { p := r.parked(); return len(p) > 0 && p[0] == "a/1 dead 3" }))
		require.True(t, r.busy(r.isPublished("a", 2)), "%v", r.parked())
	})
}

// TestFreedByRedriveUnderSkip: with Skip, a person redrives the second of two dead events.
func TestFreedByRedriveUnderSkip(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newLog(t)
		o := often()
		o.MaxAttempts, o.OnDead = 1, relay.Skip
		pub := &scripted{Publisher: &memory{}, fault: func(m *relay.Message) error {
			if m.Record.AggregateID == "a" {
				return refused(m)
			}
			return nil
		}}
		r.of("a", "a")
		r.start(pub, o)
		require.True(t, r.busy(func() bool { p := r.parked(); return len(p) == 2 && p[1] == "a/2 dead 1" }))
		pub.set(only("a", 1, refused))
		id := r.list(`SELECT event_id FROM outbox WHERE aggregate_id = 'a' AND aggregate_version = 2`)[0]
		var n int
		err := r.db.Update(t.Context(), func(tx *store.Tx) (err error) {
			queue, err := parked.LoadQueue(t.Context(), tx, "relay")
			if err != nil {
				return err
			}
			n, err = queue.Redrive(t.Context(), tx, parked.HistoryEntry{}, id)
			return err
		})
		require.NoError(t, err)
		require.Equal(t, 1, n)
		require.True(t, r.busy(r.isPublished("a", 2)), "%v", r.parked())
	})
}

// TestFreedWhileItIsParked: another process discards a/1 between the relay's read of the
// parked events and the transaction that parks a/2 as blocked.
func TestFreedWhileItIsParked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newLog(t)
		o := often()
		o.MaxAttempts = 1
		pub := &scripted{Publisher: &memory{}, fault: only("a", 1, refused)}
		r.of("a")
		r.start(pub, o)
		require.True(t, r.busy(func() bool { p := r.parked(); return len(p) == 1 && p[0] == "a/1 dead 1" }))
		id := r.list(`SELECT event_id FROM outlog_parked`)[0]
		// Discard as admin.Discard does, in a transaction that takes a while, while the relay
		// looks at a/2.
		require.NoError(t, r.db.UpdateLazy(t.Context(), func(tx *store.Tx) error {
			_, err := r.log.Append(context.Background(), tx, outbox.Event{AggregateType: "order", AggregateID: "a", Type: "Placed", Payload: []byte("1")})
			return err
		}))
		require.NoError(t, r.db.UpdateLazy(t.Context(), func(tx *store.Tx) error {
			ctx := context.Background()
			time.Sleep(200 * time.Millisecond)
			if _, err := tx.ExecContext(ctx, `INSERT INTO outlog_attempts (consumer, event_id, position, attempt, outcome, error, at)
				SELECT consumer, event_id, position, attempts, 'discarded', 'x', 1 FROM outlog_parked WHERE event_id = ?`, id); err != nil {
				return err
			}
			if _, err := tx.ExecContext(ctx, `DELETE FROM outlog_parked WHERE consumer = 'relay' AND event_id = ?`, id); err != nil {
				return err
			}
			_, err := consumer.ReleaseNext(ctx, tx, "relay", outbox.Aggregate{Type: "order", ID: "a"}, tx.Now())
			return err
		}))
		require.True(t, r.busy(r.isPublished("a", 2)), "%v", r.parked())
	})
}

// The stream is lost when a/2 has been published late and a/3, which waited for
// it, has not.
func TestFreedAfterRebuild(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newLog(t)
		o := often()
		o.MaxAttempts = 1000
		s := &memory{}
		lost := false
		refuse := true
		pub := &scripted{Publisher: s}
		pub.set(func(m *relay.Message) error {
			switch {
			case m.Record.AggregateID != "a":
			case m.Record.AggregateVersion == 2 && refuse:
				return refused(m)
			case m.Record.AggregateVersion == 3 && !lost:
				lost = true
				s.mu.Lock()
				s.exists, s.msgs = false, nil
				s.mu.Unlock()
				return relay.ErrConflict
			}
			return nil
		})
		r.of("a", "a", "a")
		re, _ := r.start(pub, o)
		require.True(t, r.busy(func() bool { return len(r.parked()) == 2 }))
		pub.mu.Lock()
		refuse = false
		pub.mu.Unlock()
		require.True(t, r.busy(r.isPublished("a", 3)), "%v rebuilt %d", r.parked(), re.Status().Rebuilt)
	})
}

// TestParkedIsCountedFirst: also when parked events are due at the start.
func TestParkedIsCountedFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newLog(t)
		pub := &scripted{Publisher: &memory{}, fault: refused}
		r.of("a", "b", "c")
		r.relay(pub, slow)
		r.exec(`UPDATE outlog_parked SET next_attempt_at = 0, delay_us = 0`)
		var re atomic.Pointer[relay.Relay]
		var counts []int
		pub.set(func(*relay.Message) error {
			for re.Load() == nil { // start has not returned
				time.Sleep(time.Millisecond)
			}
			counts = append(counts, re.Load().Status().Parked)
			return nil
		})
		started, stop := r.start(pub, slow)
		re.Store(started)
		time.Sleep(time.Second)
		require.Equal(t, []int{3, 2, 1}, counts)
		require.Zero(t, started.Status().Parked)
		stop()
	})
}
