package consumer_test

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/dev/testkit"
	"outlog/internal/engine/consumerstate"
	"outlog/outbox"
	"outlog/store"
)

// newMirror is a rig on the log of a mirror.
func newMirror(t *testing.T) *rig {
	db, err := store.Open(t.Context(), store.Options{Path: filepath.Join(t.TempDir(), "mirror.db"), Synchronous: "NORMAL"})
	require.NoError(t, err)
	log, err := outbox.OpenMirror(t.Context(), db, "00000000000000aa")
	require.NoError(t, err)
	return rigOn(t, db, log)
}

// imports adds an event of aggregate a, below others or not.
func (r *rig) imports(position, version int64) {
	r.t.Helper()
	done := r.log.Late()
	defer done()
	e := outbox.Record{Position: position, EventID: r.db.NewID(), AggregateType: "order", AggregateID: "a", AggregateVersion: version,
		Type: "Placed", SchemaVersion: 1, ContentType: "application/json", Payload: fmt.Append(nil, `"x"`), RawHeaders: "{}", CreatedAt: time.Now()}
	require.NoError(r.t, r.db.Update(context.Background(), func(tx *store.Tx) error {
		if err := r.log.Import(context.Background(), tx, &e, outbox.Place{EventID: e.EventID, Seq: uint64(position)}); err != nil {
			return err
		}
		return consumerstate.RecordLateEvent(context.Background(), tx, &e)
	}))
}

// TestLateEvent: an event that arrives below the cursor is applied once. A consumer
// that starts after its position, or has no route for its type, does not apply it.
func TestLateEvent(t *testing.T) {
	r := newMirror(t)
	r.imports(1, 1)
	r.imports(5, 3)
	past := options("past", failing("past", fine))
	later := options("later", failing("later", fine))
	later.Start = consumer.At(5)
	other := options("other", failing("other", fine))
	other.Routes = []consumer.Route{consumer.Apply("Cancelled", failing("other", fine))}
	c, _ := r.run(nil, past)
	l, _ := r.run(nil, later)
	o, _ := r.run(nil, other)
	for _, c := range []*consumer.Consumer{c, l, o} {
		require.NoError(t, r.wait(c, 5))
	}
	r.imports(4, 2)
	require.NoError(t, r.wait(c, 4))
	require.Equal(t, "a1 a3 a2", r.effects("past"))
	r.imports(6, 4)
	for _, c := range []*consumer.Consumer{c, l, o} {
		require.NoError(t, r.wait(c, 6))
	}
	require.Equal(t, "a1 a3 a2 a4", r.effects("past"))
	require.Equal(t, "a4", r.effects("later"))
	require.Empty(t, r.effects("other"))
	var parked int
	require.NoError(t, r.db.Reader().QueryRow(`SELECT count(*) FROM outlog_parked`).Scan(&parked))
	require.Zero(t, parked)
}

// TestLateEventBesideABatch: the batch has read the log before the event came,
// and would move the cursor past it. It fails once, and the event comes between
// its two transactions.
func TestLateEventBesideABatch(t *testing.T) {
	r := newMirror(t)
	r.imports(5, 3)
	var importing sync.WaitGroup
	first := true
	c, _ := r.run(nil, options("a", failing("a", func(e consumer.Event[string]) error {
		if e.AggregateVersion != 3 || !first {
			return nil
		}
		first = false
		importing.Go(func() { r.imports(4, 2) })
		for began := time.Now(); r.db.Stats().Waiting == 0; {
			if time.Since(began) > testkit.Limit {
				t.Error("the import never waits for the writer")
				break
			}
			runtime.Gosched()
		}
		return errors.New("once")
	})))
	require.NoError(t, r.wait(c, 5))
	importing.Wait()
	require.Equal(t, "a2 a3", r.effects("a"))
}

// TestFirstVersionComesLate: an event without a predecessor here need not be its
// aggregate's first.
func TestFirstVersionComesLate(t *testing.T) {
	r := newMirror(t)
	r.imports(5, 2)
	r.imports(4, 1)
	ok := make(chan struct{})
	c, _ := r.run(nil, options("a", failing("a", func(e consumer.Event[string]) error {
		if e.AggregateVersion == 1 {
			select {
			case <-ok:
			default:
				return consumer.RetryAfter(50*time.Millisecond, errors.New("not yet"))
			}
		}
		return nil
	})))
	r.eventually("5", `SELECT position FROM outlog_consumers`)
	close(ok)
	require.Eventually(t, func() bool { return r.wait(c, 5) == nil && r.wait(c, 4) == nil }, testkit.Limit, 10*time.Millisecond)
	require.Equal(t, "a1 a2", r.effects("a"))
}
