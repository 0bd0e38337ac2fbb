package consumer_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/outbox"
	"outlog/store"
)

// versions registers the first n versions of Placed, whose payload gets a letter
// with each.
func versions(t *testing.T, n int) *outbox.Registry {
	var list []outbox.Schema
	for v := range n {
		s := outbox.Schema{Type: "Placed", Version: v + 1}
		if v > 0 {
			s.Upcast = outbox.Upcaster(func(old string) (string, error) { return old + string(rune('a'+v)), nil })
		}
		list = append(list, s)
	}
	r, err := outbox.NewRegistry(list...)
	require.NoError(t, err)
	return r
}

// placed appends one event of a schema version, as another program would.
func (r *rig) placed(aggregate string, version int) (position int64) {
	r.t.Helper()
	known := r.log.Registry()
	r.log.Use(nil)
	defer r.log.Use(known)
	require.NoError(r.t, r.db.Update(r.t.Context(), func(tx *store.Tx) error {
		out, err := r.log.Append(r.t.Context(), tx, outbox.Event{AggregateType: "order", AggregateID: aggregate, Type: "Placed", SchemaVersion: version, Data: "x"})
		if err == nil {
			position = out[0].Position
		}
		return err
	}))
	return position
}

// evolving is a consumer whose effect is what its handler was given.
func evolving(do bool, r *rig) consumer.Options {
	apply := func(ctx context.Context, tx *store.Tx, e consumer.Event[string]) error {
		_, err := tx.ExecContext(ctx, `INSERT INTO effects (consumer, aggregate, version) VALUES (?, ?, ?)`, e.Data, e.AggregateID, e.SchemaVersion)
		return err
	}
	o := optionsOf("c", apply)
	if do {
		o.Routes = []consumer.Route{consumer.Do("Placed", func(ctx context.Context, e consumer.Event[string]) error {
			return r.db.Update(ctx, func(tx *store.Tx) error { return apply(ctx, tx, e) })
		})}
		o.Concurrency = 1
	}
	o.Clear, o.ClearAll = func(ctx context.Context, tx *store.Tx, after int64) error {
		_, err := tx.ExecContext(ctx, `DELETE FROM effects`)
		return err
	}, true
	return o
}

const given = `SELECT coalesce(group_concat(aggregate || ' ' || consumer || version, ', ' ORDER BY aggregate, n), '') FROM effects`

// TestOldEventsAreUpcast: handlers get every version as the newest one, one by
// one, in a large batch, and again after a reset.
func TestOldEventsAreUpcast(t *testing.T) {
	r := newRig(t, store.Options{})
	for i := range 40 {
		r.placed("a", i%3+1)
	}
	r.log.Use(versions(t, 3))
	c, _ := r.run(down{}, evolving(false, r))
	require.NoError(t, r.wait(c, 40))
	const all = `SELECT count(*) || ' ' || group_concat(DISTINCT consumer || version) FROM (SELECT * FROM effects ORDER BY consumer DESC)`
	r.eventually("40 xc3,xbc3,x3", all)
	r.exec(`DELETE FROM effects`)
	require.NoError(t, r.db.Update(t.Context(), func(tx *store.Tx) error {
		_, err := consumer.RequestReset(t.Context(), tx, "c", consumer.ResetRequest{To: "beginning"}, r.db.Now())
		return err
	}))
	r.eventually("40 xc3,xbc3,x3", all)
}

// TestUnknownVersionWaitsForItsProgram: a newer event parks with that reason and
// no attempt, later ones of its aggregate wait, others go on; the program that
// knows it applies all in order.
func TestUnknownVersionWaitsForItsProgram(t *testing.T) {
	for name, do := range map[string]bool{"apply": false, "do": true} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, store.Options{})
			r.log.Use(versions(t, 2))
			r.placed("a", 1)
			unknown := r.placed("a", 3)
			blocked := r.placed("a", 2)
			c, stop := r.run(down{}, evolving(do, r))
			require.NoError(t, r.wait(c, r.placed("b", 2)))
			err := r.wait(c, unknown)
			require.ErrorIs(t, err, consumer.ErrParked)
			require.ErrorContains(t, err, "is delayed at consumer c: unknown schema version: Placed is of version 3, this program knows 1 to 2")
			require.ErrorIs(t, r.wait(c, blocked), consumer.ErrParked)
			const parked = `SELECT group_concat(state || attempts, ' ' ORDER BY position) FROM outlog_parked`
			r.eventually("delayed0 blocked0", parked)
			r.eventually("a xb2, b x2", given)
			require.Zero(t, c.Status().Failed)
			stop()

			c, stop = r.run(down{}, evolving(do, r)) // the old program again
			require.NoError(t, r.wait(c, r.placed("b", 2)))
			r.eventually("delayed0 blocked0", parked)
			stop()

			r.log.Use(versions(t, 3))
			r.run(down{}, evolving(do, r))
			r.eventually("a xb2, a x3, a xc3, b x2, b x2", given)
		})
	}
}

// TestUnknownVersionsPauseNobody: many of them are no sign that the consumer
// itself is broken.
func TestUnknownVersionsPauseNobody(t *testing.T) {
	r := newRig(t, store.Options{})
	r.log.Use(versions(t, 1))
	for i := range 64 {
		r.placed(string(rune('À'+i)), 2)
	}
	c, _ := r.run(down{}, evolving(false, r))
	require.NoError(t, r.wait(c, r.placed("z", 1)))
	require.Zero(t, c.Status().PausedReason)
	r.eventually("64", `SELECT count(*) FROM outlog_parked WHERE state = 'delayed'`)
}
