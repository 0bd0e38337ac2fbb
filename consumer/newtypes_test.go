package consumer_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/dev/testkit"
	"outlog/outbox"
	"outlog/store"
)

// growing is a consumer of Placed that has passed over a Cancelled, and what it
// becomes: one that has a route for Cancelled too.
func growing(t *testing.T) (r *rig, grown consumer.Options) {
	r = newRig(t, store.Options{})
	r.append("a")
	r.cancelled("b")
	o := options("c", failing("c", fine))
	c, stop := r.run(down{}, o)
	require.NoError(t, r.wait(c, r.append("a")))
	stop()
	o.Routes = append(o.Routes, consumer.Apply("Cancelled", failing("c", fine)))
	return r, o
}

// cancelled adds one event of the type that the consumer gets to know later.
func (r *rig) cancelled(aggregate string) (position int64) {
	require.NoError(r.t, r.db.Update(r.t.Context(), func(tx *store.Tx) error {
		out, err := r.log.Append(r.t.Context(), tx, outbox.Event{AggregateType: "order", AggregateID: aggregate, Type: "Cancelled", Data: aggregate})
		if err == nil {
			position = out[0].Position
		}
		return err
	}))
	return position
}

// checkDetail is what verify says of consumers that agree.
func (r *rig) checkDetail() string {
	detail, err := consumer.Checks[0].Run(r.t.Context(), r.db.Reader())
	require.NoError(r.t, err)
	return detail
}

// TestNewTypesAreRefused: a consumer that has passed over events of a type
// cannot quietly begin to take them.
func TestNewTypesAreRefused(t *testing.T) {
	r, grown := growing(t)
	c, err := consumer.New(r.db, r.log, down{}, grown)
	require.NoError(t, err)
	require.ErrorIs(t, c.Run(testkit.Limited(t)), consumer.ErrNewTypes)
}

// TestNewTypesFromNow: told so, it takes them from its cursor on. What it leaves
// out is remembered, also by a start that need not be told any more, until a
// reset brings it back.
func TestNewTypesFromNow(t *testing.T) {
	r, grown := growing(t)
	grown.NewTypes = consumer.FromNow
	grown.Clear = func(ctx context.Context, tx *store.Tx, after int64) error {
		_, err := tx.ExecContext(ctx, `DELETE FROM effects`)
		return err
	}
	grown.ClearAll = true
	c, stop := r.run(down{}, grown)
	require.NoError(t, r.wait(c, r.cancelled("b")))
	require.Equal(t, "a1 a2 b2", r.effects("c"))
	require.Equal(t, "1 consumer, 3 applied, 0 parked, 1 left out", r.checkDetail())
	stop()

	grown.NewTypes = consumer.Refuse
	c, _ = r.run(down{}, grown)
	require.NoError(t, r.wait(c, r.cancelled("b")))
	require.Equal(t, "1 consumer, 4 applied, 0 parked, 1 left out", r.checkDetail())

	require.NoError(t, r.db.Update(t.Context(), func(tx *store.Tx) error {
		_, err := consumer.RequestReset(t.Context(), tx, "c", consumer.ResetRequest{To: "beginning"}, r.db.Now())
		return err
	}))
	r.eventually("a1 b1 a2 b2 b3", `SELECT coalesce(group_concat(aggregate || version, ' ' ORDER BY n), '') FROM effects`)
	require.Equal(t, "1 consumer, 5 applied, 0 parked, 0 left out", r.checkDetail())
}

// TestNewTypesLeaveOutOnlyTheirOwn: an event that the consumer had a route for all
// along is reported as missing when it is neither applied nor parked.
func TestNewTypesLeaveOutOnlyTheirOwn(t *testing.T) {
	r, grown := growing(t)
	grown.NewTypes = consumer.FromNow
	c, stop := r.run(down{}, grown)
	last := r.cancelled("b")
	require.NoError(t, r.wait(c, last))
	stop()
	lost := r.db.Update(t.Context(), func(tx *store.Tx) error {
		_, err := tx.ExecContext(t.Context(), `DELETE FROM outlog_inbox WHERE position = 1`)
		require.NoError(t, err)
		_, err = consumer.Checks[0].Run(t.Context(), tx)
		return err
	})
	require.ErrorContains(t, lost, "event at position 1 is neither applied nor parked")
}
