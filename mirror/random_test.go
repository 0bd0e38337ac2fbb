package mirror_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/dev/testkit"
	"outlog/internal/engine/consumerstate"
	"outlog/mirror"
	"outlog/outbox"
	"outlog/store"
)

// world is the mirrored log, its stream, and a mirror with a consumer.
type world struct {
	*rig
	rng    *rand.Rand
	log    []outbox.Record // in order
	parked map[string][]outbox.Record
	sent   map[int64]bool
	stop   func() // mirror and consumer
}

// TestRandomStream: events come in order and late, messages are repeated, streams are rebuilt,
// the mirror ends and starts, prunes, and cannot reach the stream. Each event is applied once,
// each aggregate in its order, and the mirror's log is the other's.
func TestRandomStream(t *testing.T) {
	for i := range uint64(2) {
		seed := testkit.Seed(t) + i
		bubble(t, store.Options{}, func(t *testing.T, r *rig) {
			t.Log("seed", seed)
			w := &world{rig: r, rng: rand.New(rand.NewPCG(seed, 0)), parked: map[string][]outbox.Record{}, sent: map[int64]bool{}}
			w.begin()
			for range 120 {
				w.step()
			}
			w.stream.do(func() { w.stream.err = nil })
			for a := range w.parked {
				w.release(a)
			}
			time.Sleep(10 * time.Second)
			w.stop()
			w.checkInvariants(t)
		})
	}
}

func (w *world) begin() {
	_, stopMirror := w.mirror(mirror.Options{})
	c, err := consumer.New(w.db, w.rig.log, nil, consumer.Options{Name: "a", Start: consumer.Beginning, Routes: []consumer.Route{
		consumer.Apply("Placed", func(ctx context.Context, tx *store.Tx, e consumer.Event[[]byte]) error {
			_, err := tx.ExecContext(ctx, `INSERT INTO effects (event_id) VALUES (?)`, e.ID)
			return err
		})}})
	require.NoError(w.t, err)
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- c.Run(ctx) }()
	w.stop = func() {
		cancel()
		require.NoError(w.t, testkit.Receive(w.t, ended))
		require.NoError(w.t, stopMirror())
	}
}

func (w *world) step() {
	switch w.rng.IntN(11) {
	case 0:
		for a := range w.parked {
			w.release(a)
			break
		}
	case 1:
		w.rebuild()
	case 2:
		w.stop()
		w.begin()
	case 3:
		w.stream.do(func() { w.stream.err, w.stream.at = errDown, -1 })
		time.Sleep(time.Duration(w.rng.IntN(3000)) * time.Millisecond)
		w.stream.do(func() { w.stream.err = nil })
	case 4:
		w.prune()
	case 5:
		time.Sleep(2 * time.Second)
	default:
		w.append()
	}
	if w.rng.IntN(2) == 0 {
		synctest.Wait()
	}
}

// append adds events, some of which the relay parks, and with them what follows
// of their aggregate.
func (w *world) append() {
	for range 1 + w.rng.IntN(5) {
		a := fmt.Sprint(w.rng.IntN(6))
		position, version := int64(1), int64(1)
		for _, e := range w.log {
			position = e.Position + 1 + int64(w.rng.IntN(2))
			if e.AggregateID == a {
				version = e.AggregateVersion + 1
			}
		}
		e := w.event(position, a, version)
		w.log = append(w.log, e)
		if len(w.parked[a]) > 0 || w.rng.IntN(8) == 0 {
			w.parked[a] = append(w.parked[a], e)
			continue
		}
		w.send(e)
	}
}

func (w *world) send(events ...outbox.Record) {
	for _, e := range events {
		w.sent[e.Position] = true
	}
	w.stream.publish(events...)
}

func (w *world) release(aggregate string) {
	w.send(w.parked[aggregate]...)
	delete(w.parked, aggregate)
}

// rebuild publishes all that was sent once more, or the newer part of it when
// the mirror has all of it.
func (w *world) rebuild() {
	var all []outbox.Record
	for _, e := range w.log {
		if w.sent[e.Position] {
			all = append(all, e)
		}
	}
	before := int64(0)
	if w.rng.IntN(2) == 0 && len(all) > 0 {
		time.Sleep(2 * time.Second)
		n := w.rng.IntN(len(all))
		before, all = all[n].Position, all[n+1:]
	}
	w.stream.rebuild(before, all...)
}

// prune takes events away that the consumer has applied.
func (w *world) prune() {
	horizon, err := w.rig.log.Horizon(context.Background())
	require.NoError(w.t, err)
	old, err := w.rig.log.Extents(context.Background(), horizon, 1+w.rng.IntN(20))
	require.NoError(w.t, err)
	if len(old) == 0 {
		return
	}
	_ = w.db.Update(context.Background(), func(tx *store.Tx) error { // refused if an event has a holder
		if err := consumerstate.Forget(context.Background(), tx, horizon, old[len(old)-1].Position); err != nil {
			return err
		}
		return w.rig.log.Prune(context.Background(), tx, old, outbox.Needs{NoRelay: true})
	})
}

func (w *world) checkInvariants(t *testing.T) {
	var want []string
	version := map[string]int64{}
	for _, e := range w.log {
		want = append(want, e.EventID)
	}
	rows, err := w.db.Reader().Query(`SELECT event_id FROM effects ORDER BY n`)
	require.NoError(t, err)
	defer rows.Close()
	var got []string
	for rows.Next() {
		var id string
		require.NoError(t, rows.Scan(&id))
		got = append(got, id)
		e := w.log[slices.Index(want, id)]
		require.Equal(t, version[e.AggregateID]+1, e.AggregateVersion, "aggregate %s", e.AggregateID)
		version[e.AggregateID]++
	}
	slices.SortFunc(got, func(a, b string) int { return strings.Compare(a, b) })
	slices.Sort(want)
	require.Equal(t, want, got)

	horizon, err := w.rig.log.Horizon(context.Background())
	require.NoError(t, err)
	held, err := w.rig.log.Read(context.Background(), horizon, outbox.Page{})
	require.NoError(t, err)
	at := slices.IndexFunc(w.log, func(e outbox.Record) bool { return e.Position > horizon })
	if at < 0 {
		at = len(w.log)
	}
	require.Len(t, held, len(w.log)-at)
	for i, e := range held {
		e.Previous = 0
		require.Equal(t, w.log[at+i], e)
	}
}
