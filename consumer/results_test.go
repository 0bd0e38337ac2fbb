package consumer_test

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/base/fault"
	"outlog/outbox"
	"outlog/store"
)

// TestEffectsOfABatchShareASync: the log of a backlog is on disk after one sync, and each
// effect waits for that.
func TestEffectsOfABatchShareASync(t *testing.T) {
	var syncs, batches atomic.Int64
	counted := fault.At(fault.StoreSync, 0, func() error { syncs.Add(1); return nil })
	db, err := store.Open(t.Context(), store.Options{Failpoint: counted, Path: emptyDB(t), Synchronous: "NORMAL"})
	require.NoError(t, err)
	events, err := outbox.Open(t.Context(), db)
	require.NoError(t, err)
	r := rigOn(t, db, events)
	_, last := r.many("order", 100)
	syncs.Store(0)
	unsynced := atomic.Int64{}
	o := doing(&endpoint{answer: func(context.Context, consumer.Event[string]) error {
		if syncs.Load() == 0 {
			unsynced.Add(1)
		}
		return nil
	}})
	o.Failpoint = fault.At(fault.ConsumerAfterHandler, 0, func() error { batches.Add(1); return nil })
	c, _ := r.run(down{}, o)
	require.NoError(t, r.wait(c, last))
	r.eventually("100", `SELECT count(*) FROM outlog_inbox`)
	require.Zero(t, unsynced.Load())
	require.LessOrEqual(t, syncs.Load(), batches.Load())
}

// together runs n effects that all end at once, while another caller has the writer.
func together(t *testing.T, r *rig, n int) {
	answer, release := make(chan struct{}), make(chan struct{})
	o := polling(doing(&endpoint{answer: func(context.Context, consumer.Event[string]) error { <-answer; return nil }}), time.Minute)
	o.Concurrency = n
	r.run(down{}, o)
	synctest.Wait()
	go func() { _ = r.db.Update(t.Context(), func(*store.Tx) error { <-release; return nil }) }()
	synctest.Wait()
	close(answer)
	synctest.Wait()
	close(release)
}

// TestResultsShareATransaction: effects that end together need few callbacks of the writer.
func TestResultsShareATransaction(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, store.Options{})
		r.many("order", 60)
		before := r.db.Stats().Holds.Count
		together(t, r, 60)
		r.eventually("60 0", `SELECT (SELECT count(*) FROM outlog_inbox) || ' ' || (SELECT count(*) FROM outlog_parked)`)
		require.Less(t, r.db.Stats().Holds.Count-before, uint64(20))
	})
}

// TestFewResultsWait: while no result can be stored, the handlers that a crash would repeat are
// bounded: those that hold a slot, and as many again that have released theirs.
func TestFewResultsWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const places = 4
		r := newRig(t, store.Options{})
		r.many("order", 60)
		var calls atomic.Int64
		answer, release := make(chan struct{}), make(chan struct{})
		o := polling(doing(&endpoint{answer: func(context.Context, consumer.Event[string]) error { calls.Add(1); <-answer; return nil }}), time.Minute)
		o.Concurrency = places
		r.run(down{}, o)
		synctest.Wait()
		go func() { _ = r.db.Update(t.Context(), func(*store.Tx) error { <-release; return nil }) }()
		synctest.Wait()
		close(answer)
		synctest.Wait()
		assert.EqualValues(t, 2*places, calls.Load())
		close(release)
		r.eventually("60", `SELECT count(*) FROM outlog_inbox`)
	})
}

// TestResultThatCannotBeStored: it keeps no other result from being stored, and is stored
// when that is possible again.
func TestResultThatCannotBeStored(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, store.Options{})
		r.many("order", 20)
		r.exec(`CREATE TRIGGER refuse BEFORE INSERT ON outlog_inbox WHEN NEW.position = 7 BEGIN SELECT RAISE(ABORT, 'not this one'); END`)
		together(t, r, 20)
		r.eventually("19 7", `SELECT (SELECT count(*) FROM outlog_inbox) || ' ' || (SELECT group_concat(position) FROM outlog_parked WHERE state = 'running')`)
		r.exec(`DROP TRIGGER refuse`)
		r.eventually("20 0", `SELECT (SELECT count(*) FROM outlog_inbox) || ' ' || (SELECT count(*) FROM outlog_parked)`)
	})
}

// BenchmarkEffects runs the external effects of a backlog, each of another aggregate.
func BenchmarkEffects(b *testing.B) {
	r := newRig(b, store.Options{})
	r.many("order", b.N)
	o := polling(options("c", nil), time.Second)
	o.Routes = []consumer.Route{consumer.Do("Placed", func(context.Context, consumer.Event[string]) error { return nil })}
	b.ReportAllocs()
	b.ResetTimer()
	c, stop := r.run(nil, o)
	require.Eventually(b, func() bool { return c.Status().Applied == int64(b.N) }, time.Minute, 5*time.Millisecond)
	b.StopTimer()
	stop()
}
