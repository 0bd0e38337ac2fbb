package consumer_test

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/base/failpoint"
	"outlog/internal/dev/testkit"
	"outlog/outbox"
	"outlog/store"
)

// TestEffectsOfABatchShareASync: the log of a backlog is on disk after one sync, and each
// effect waits for that.
func TestEffectsOfABatchShareASync(t *testing.T) {
	var syncs, batches atomic.Int64
	counted := failpoint.At(failpoint.StoreSync, 0, func() error { syncs.Add(1); return nil })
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
	o.Failpoint = failpoint.At(failpoint.ConsumerAfterHandler, 0, func() error { batches.Add(1); return nil })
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

// TestUnstoredResultsAreBounded: while no result can be stored, sending stops after a few thousand,
// and continues when that is possible again.
func TestUnstoredResultsAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const events = 6000
		r := newRig(t, store.Options{})
		r.append(slices.Repeat([]string{"a", "b", "c"}, events/3)...)
		r.exec(`CREATE TRIGGER refuse BEFORE INSERT ON outlog_inbox BEGIN SELECT RAISE(ABORT, 'not now'); END`)
		var calls atomic.Int64
		o := polling(anyOptions(nil, func(context.Context, consumer.Event[[]byte]) error {
			time.Sleep(time.Microsecond)
			calls.Add(1)
			return nil
		}), time.Minute)
		c, _ := r.run(down{}, o)
		time.Sleep(time.Minute)
		require.InDelta(t, 4096, calls.Load(), 8)
		require.Contains(t, c.Status().LastError, "not now")
		r.exec(`DROP TRIGGER refuse`)
		r.eventually("6000 0", `SELECT (SELECT count(*) FROM outlog_inbox) || ' ' || (SELECT count(*) FROM outlog_parked)`)
		require.EqualValues(t, events, calls.Load())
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
	require.Eventually(b, func() bool { return c.Status().Applied == int64(b.N) }, testkit.Limit, 5*time.Millisecond)
	b.StopTimer()
	stop()
}
