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

// mirrorSimulation is the mirrored log, its stream, and a mirror with a consumer.
type mirrorSimulation struct {
	*mirrorFixture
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
		withFixture(t, store.Options{}, func(t *testing.T, f *mirrorFixture) {
			t.Log("seed", seed)
			sim := &mirrorSimulation{mirrorFixture: f, rng: rand.New(rand.NewPCG(seed, 0)), parked: map[string][]outbox.Record{}, sent: map[int64]bool{}}
			sim.begin()
			for range 120 {
				sim.step()
			}
			sim.stream.do(func() { sim.stream.err = nil })
			for a := range sim.parked {
				sim.release(a)
			}
			time.Sleep(10 * time.Second)
			sim.stop()
			sim.checkInvariants(t)
		})
	}
}

func (sim *mirrorSimulation) begin() {
	_, stopMirror := sim.startMirror(mirror.Options{})
	c, err := consumer.New(sim.db, sim.mirrorFixture.log, nil, consumer.Options{Name: "a", Start: consumer.Beginning, Routes: []consumer.Route{
		consumer.Apply("Placed", func(ctx context.Context, tx *store.Tx, e consumer.Event[[]byte]) error {
			_, err := tx.ExecContext(ctx, `INSERT INTO effects (event_id) VALUES (?)`, e.ID)
			return err
		})}})
	require.NoError(sim.t, err)
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- c.Run(ctx) }()
	sim.stop = func() {
		cancel()
		require.NoError(sim.t, testkit.Receive(sim.t, ended))
		require.NoError(sim.t, stopMirror())
	}
}

func (sim *mirrorSimulation) step() {
	switch sim.rng.IntN(11) {
	case 0:
		for a := range sim.parked {
			sim.release(a)
			break
		}
	case 1:
		sim.rebuild()
	case 2:
		sim.stop()
		sim.begin()
	case 3:
		sim.stream.do(func() { sim.stream.err, sim.stream.at = errDown, -1 })
		time.Sleep(time.Duration(sim.rng.IntN(3000)) * time.Millisecond)
		sim.stream.do(func() { sim.stream.err = nil })
	case 4:
		sim.prune()
	case 5:
		time.Sleep(2 * time.Second)
	default:
		sim.append()
	}
	if sim.rng.IntN(2) == 0 {
		synctest.Wait()
	}
}

// append adds events, some of which the relay parks, and with them what follows
// of their aggregate.
func (sim *mirrorSimulation) append() {
	for range 1 + sim.rng.IntN(5) {
		a := fmt.Sprint(sim.rng.IntN(6))
		position, version := int64(1), int64(1)
		for _, e := range sim.log {
			position = e.Position + 1 + int64(sim.rng.IntN(2))
			if e.AggregateID == a {
				version = e.AggregateVersion + 1
			}
		}
		e := sim.event(position, a, version)
		sim.log = append(sim.log, e)
		if len(sim.parked[a]) > 0 || sim.rng.IntN(8) == 0 {
			sim.parked[a] = append(sim.parked[a], e)
			continue
		}
		sim.send(e)
	}
}

func (sim *mirrorSimulation) send(events ...outbox.Record) {
	for _, e := range events {
		sim.sent[e.Position] = true
	}
	sim.stream.publish(events...)
}

func (sim *mirrorSimulation) release(aggregate string) {
	sim.send(sim.parked[aggregate]...)
	delete(sim.parked, aggregate)
}

// rebuild publishes all that was sent once more, or the newer part of it when
// the mirror has all of it.
func (sim *mirrorSimulation) rebuild() {
	var all []outbox.Record
	for _, e := range sim.log {
		if sim.sent[e.Position] {
			all = append(all, e)
		}
	}
	before := int64(0)
	if sim.rng.IntN(2) == 0 && len(all) > 0 {
		time.Sleep(2 * time.Second)
		n := sim.rng.IntN(len(all))
		before, all = all[n].Position, all[n+1:]
	}
	sim.stream.rebuild(before, all...)
}

// prune takes events away that the consumer has applied.
func (sim *mirrorSimulation) prune() {
	horizon, err := sim.mirrorFixture.log.Horizon(context.Background())
	require.NoError(sim.t, err)
	old, err := sim.mirrorFixture.log.Extents(context.Background(), horizon, 1+sim.rng.IntN(20))
	require.NoError(sim.t, err)
	if len(old) == 0 {
		return
	}
	_ = sim.db.Update(context.Background(), func(tx *store.Tx) error { // refused if an event has a holder
		if err := consumerstate.Forget(context.Background(), tx, horizon, old[len(old)-1].Position); err != nil {
			return err
		}
		return sim.mirrorFixture.log.Prune(context.Background(), tx, old, outbox.Needs{NoRelay: true})
	})
}

func (sim *mirrorSimulation) checkInvariants(t *testing.T) {
	var want []string
	version := map[string]int64{}
	for _, e := range sim.log {
		want = append(want, e.EventID)
	}
	rows, err := sim.db.Reader().Query(`SELECT event_id FROM effects ORDER BY n`)
	require.NoError(t, err)
	defer rows.Close()
	var got []string
	for rows.Next() {
		var id string
		require.NoError(t, rows.Scan(&id))
		got = append(got, id)
		e := sim.log[slices.Index(want, id)]
		require.Equal(t, version[e.AggregateID]+1, e.AggregateVersion, "aggregate %s", e.AggregateID)
		version[e.AggregateID]++
	}
	slices.SortFunc(got, func(a, b string) int { return strings.Compare(a, b) })
	slices.Sort(want)
	require.Equal(t, want, got)

	horizon, err := sim.mirrorFixture.log.Horizon(context.Background())
	require.NoError(t, err)
	held, err := sim.mirrorFixture.log.Read(context.Background(), horizon, outbox.Page{})
	require.NoError(t, err)
	at := slices.IndexFunc(sim.log, func(e outbox.Record) bool { return e.Position > horizon })
	if at < 0 {
		at = len(sim.log)
	}
	require.Len(t, held, len(sim.log)-at)
	for i, e := range held {
		e.Previous = 0
		require.Equal(t, sim.log[at+i], e)
	}
}
