package node_test

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/admin"
	"outlog/internal/dev/testkit"
	"outlog/internal/engine/deploy"
	"outlog/internal/engine/parked"
	"outlog/store"
)

// This file tests what else happens during a move: commands, requests in flight, and retention.

func TestUnfinishedMoveIsNeitherDamageNorRemovable(t *testing.T) {
	runRig(t, func(r *rig) {
		r.options.Engine.ReleaseBatchSize = 1
		r.release("office Ended:receipt Paid:payout")
		r.stop()
		r.add("Paid", "a a b")
		split := []string{"office Ended:receipt", "payouts Formerly:office Paid:payout"}
		r.prepare(split...)
		r.storeUntilKilled(1)

		verify(r.T, r.Node)
		_, err := admin.Remove(r.Context(), r.Store().Engine(), "payouts")
		require.ErrorIs(r, err, deploy.ErrUnfinished)

		r.release(split...)
		r.requireDone("payout", 1, 2, 3)
	})
}

// TestRollbackHoldsWhatTheHeirHasOvertaken: a request was in flight during the move, and has then failed.
func TestRollbackHoldsWhatTheHeirHasOvertaken(t *testing.T) {
	testkit.OnlyInCI(t)
	runRig(t, func(r *rig) {
		r.release("office Ended:receipt Paid:payout")
		r.stop()
		r.add("Paid", "a a")
		r.prepare("office Ended:receipt", "payouts Formerly:office Paid:payout")
		r.storeUntilKilled(1)
		require.NoError(r, r.Update(r.Context(), func(tx *store.Tx) error {
			const stayWithOffice = `UPDATE outlog_inbox SET consumer = 'payouts' WHERE consumer = 'office' AND position = 1`
			if _, err := tx.ExecContext(r.Context(), `DELETE FROM outlog_parked WHERE position = 1;`+stayWithOffice); err != nil {
				return err
			}
			return parked.Queue{Consumer: "office"}.Hold(r.Context(), tx, parked.HoldForRemovedRoute("Paid"), []int64{1})
		}))
		r.release("office Ended:receipt", "payouts Paid:payout")
		r.requireDone("payout", 2)

		r.release("office Ended:receipt Paid:payout")

		r.requireDone("payout", 2)
		require.Contains(r, r.health(), "a newer event of its aggregate")
	})
}

func TestPruningAtTheHeirIsNoGap(t *testing.T) {
	testkit.OnlyInCI(t)
	runRig(t, func(r *rig) {
		hasGapAtRollback := func() bool {
			r.add("Paid", "a")
			r.add("Ended", "a")
			time.Sleep(2 * time.Hour)
			r.prepare("office Ended:receipt Paid:payout")
			plan, err := r.Engine().Releases().Preview(r.Context(), r.members)
			require.NoError(r, err)
			return slices.ContainsFunc(plan.Effects(), func(e deploy.Effect) bool { return e.Kind == deploy.Pruned })
		}
		r.options.Retention = time.Hour
		r.release("office Ended:receipt Paid:payout")

		r.release("office Ended:receipt", "payouts Formerly:office Paid:payout")
		require.False(r, hasGapAtRollback())

		r.release("office Ended:receipt", "payouts Refunded:refund")
		require.True(r, hasGapAtRollback())
	})
}
