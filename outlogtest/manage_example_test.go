package outlogtest_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/manage"
	"outlog/outbox"
	"outlog/outlogtest"
	"outlog/store"
)

func TestDeadOrderIsPackedAfterTheFix(t *testing.T) {
	ctx := t.Context()
	var isFixed atomic.Bool
	packer := func() error {
		if !isFixed.Load() {
			return consumer.Permanent(errors.New("no box fits"))
		}
		return nil
	}
	n := outlogtest.New(t, outlogtest.Schema(shopTables), outlogtest.Handle(parcels(packer)))
	placed := n.MustAppend(orderPlaced.Event("1", placedOrder{"tea"}))

	n.Drain(ctx)
	n.Dead("parcels", outbox.Event{AggregateID: "1"})

	isFixed.Store(true)
	require.NoError(t, manage.Retry(ctx, n.Node, "parcels", placed[0].ID))
	n.Drain(ctx)
	n.Applied("parcels", outbox.Event{AggregateID: "1"})
}

func TestResetPacksAgain(t *testing.T) {
	ctx := t.Context()
	packing := parcels(packs)
	packing.ClearAll = true
	packing.Clear = func(ctx context.Context, tx *store.Tx, _ int64) error {
		_, err := tx.ExecContext(ctx, `DELETE FROM parcels`)
		return err
	}
	n := outlogtest.New(t, outlogtest.Schema(shopTables), outlogtest.Handle(packing))
	n.MustAppend(orderPlaced.Event("1", placedOrder{"tea"}))
	n.Drain(ctx)

	require.NoError(t, manage.Reset(ctx, n.Node, "parcels", consumer.ResetRequest{To: "beginning"}))
	n.Drain(ctx)
	n.Applied("parcels", outbox.Event{AggregateID: "1"}) // A parcel that Clear had left would violate the primary key.
}
