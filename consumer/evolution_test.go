package consumer_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/outbox"
	"outlog/store"
)

// registryWithVersions registers the first n versions of Placed. The upcast to version 2
// appends "b" to the payload, and that to version 3 appends "c".
func registryWithVersions(t *testing.T, n int) *outbox.Registry {
	var list []outbox.Schema
	for v := range n {
		s := outbox.Schema{Type: "Placed", Version: v + 1}
		if v > 0 {
			s.Upcast = outbox.Upcaster(func(old string) (string, error) { return old + string(rune('a'+v)), nil })
		}
		list = append(list, s)
	}
	registry, err := outbox.NewRegistry(list...)
	require.NoError(t, err)
	return registry
}

// appendWithSchemaVersion appends one event of a schema version, as another program would.
func (f *consumerFixture) appendWithSchemaVersion(aggregate string, version int) (position int64) {
	f.t.Helper()
	logWithoutRegistry, err := outbox.Open(f.t.Context(), f.db.DB)
	require.NoError(f.t, err)
	otherProgram := &consumerFixture{t: f.t, db: f.db.DB.Engine(), log: logWithoutRegistry.Engine()}

	event := orderEvent(aggregate, "Placed")
	event.SchemaVersion = version
	event.Data = "x"
	return otherProgram.appendEvents(event)[0].Position
}

// payloadRecordingOptions returns options whose "apply" or "do" handler records the payload that it
// receives in effects.consumer, and the schema version in effects.version.
func payloadRecordingOptions(f *consumerFixture, kind string) consumer.Options {
	apply := func(ctx context.Context, tx *store.Tx, e placedEvent) error {
		const insertEffect = `INSERT INTO effects (consumer, aggregate, version) VALUES (?, ?, ?)`
		_, err := tx.ExecContext(ctx, insertEffect, e.Data, e.AggregateID, e.SchemaVersion)
		return err
	}
	opts := applyOptions("c", apply)
	if kind == "do" {
		opts.Routes = []consumer.Route{consumer.Do("Placed", func(ctx context.Context, e placedEvent) error {
			return f.db.Update(ctx, func(tx *store.Tx) error { return apply(ctx, tx, e) })
		})}
		opts.Concurrency = 1
	}
	opts.Clear = func(ctx context.Context, tx *store.Tx, after int64) error {
		_, err := tx.ExecContext(ctx, `DELETE FROM effects`)
		return err
	}
	opts.ClearAll = true
	return opts
}

const selectPayloads = `SELECT coalesce(group_concat(aggregate || ' ' || consumer
	|| version, ', ' ORDER BY aggregate, n), '') FROM effects`

// TestOldEventsAreUpcast: handlers get every version as the newest one, one by
// one, in a large batch, and again after a reset.
func TestOldEventsAreUpcast(t *testing.T) {
	f := newFixture(t)
	const events = 40
	for i := range events {
		f.appendWithSchemaVersion("a", i%3+1)
	}
	f.log.Use(registryWithVersions(t, 3))

	c, _ := f.run(unavailableSource{}, payloadRecordingOptions(f, "apply"))
	require.NoError(t, f.waitApplied(c, events))
	const selectDistinct = `SELECT group_concat(DISTINCT consumer || version)
		FROM (SELECT * FROM effects ORDER BY consumer DESC)`
	f.waitForCount(events, `effects`)
	f.waitForValue("xc3,xbc3,x3", selectDistinct)

	f.exec(`DELETE FROM effects`)
	f.requestReset("beginning")
	f.waitForCount(events, `effects`)
	f.waitForValue("xc3,xbc3,x3", selectDistinct)
}

// TestUnknownVersionWaitsForItsProgram: a newer event parks with that reason and
// no attempt, later ones of its aggregate wait, others continue; the program that
// knows it applies all in order.
func TestUnknownVersionWaitsForItsProgram(t *testing.T) {
	for _, kind := range []string{"apply", "do"} {
		t.Run(kind, func(t *testing.T) {
			f := newFixture(t)
			f.log.Use(registryWithVersions(t, 2))
			f.appendWithSchemaVersion("a", 1)
			unknown := f.appendWithSchemaVersion("a", 3)
			blocked := f.appendWithSchemaVersion("a", 2)

			c, stop := f.run(unavailableSource{}, payloadRecordingOptions(f, kind))
			require.NoError(t, f.waitApplied(c, f.appendWithSchemaVersion("b", 2)))
			err := f.waitApplied(c, unknown)
			require.ErrorIs(t, err, consumer.ErrParked)
			require.ErrorContains(t, err,
				"is delayed at consumer c: unknown schema version: Placed is of version 3, this program knows 1 to 2")
			require.ErrorIs(t, f.waitApplied(c, blocked), consumer.ErrParked)
			const parked = `SELECT group_concat(state || attempts, ' ' ORDER BY position) FROM outlog_parked`
			f.waitForValue("delayed0 blocked0", parked)
			f.waitForValue("a xb2, b x2", selectPayloads)
			require.Zero(t, c.Status().Failed)
			stop()

			c, stop = f.run(unavailableSource{}, payloadRecordingOptions(f, kind)) // the old program again
			require.NoError(t, f.waitApplied(c, f.appendWithSchemaVersion("b", 2)))
			f.waitForValue("delayed0 blocked0", parked)
			stop()

			f.log.Use(registryWithVersions(t, 3))
			f.run(unavailableSource{}, payloadRecordingOptions(f, kind))
			f.waitForValue("a xb2, a x3, a xc3, b x2, b x2", selectPayloads)
		})
	}
}

// Many events of an unknown schema version do not trip the circuit breaker.
func TestUnknownVersionsDoNotTripTheBreaker(t *testing.T) {
	f := newFixture(t)
	f.log.Use(registryWithVersions(t, 1))
	const unknownEvents = 64
	for _, aggregate := range numberedIDs("a", unknownEvents) {
		f.appendWithSchemaVersion(aggregate, 2)
	}

	c, _ := f.run(unavailableSource{}, payloadRecordingOptions(f, "apply"))
	require.NoError(t, f.waitApplied(c, f.appendWithSchemaVersion("z", 1)))

	require.Zero(t, c.Status().PausedReason)
	f.waitForCount(unknownEvents, `outlog_parked WHERE state = 'delayed'`)
}
