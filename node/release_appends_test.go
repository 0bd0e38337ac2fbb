package node_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/event"
	"outlog/internal/dev/testkit"
	"outlog/internal/engine/parked"
	"outlog/store"
)

// This file tests the events that the handlers of a moved route append.

// TestMovedRetryAppendsOnce: a handler appends an event and then fails. Its heir retries it, and appends nothing new.
func TestMovedRetryAppendsOnce(t *testing.T) {
	testkit.OnlyInCI(t)
	runRig(t, func(r *rig) {
		r.appendsReceipts = true
		r.release("office Ended:receipt Paid:payout")
		r.fail(errors.New("bank"))
		r.add("Paid", "a")
		r.fail(nil)

		r.release("office Ended:receipt", "payouts Formerly:office Paid:payout")
		time.Sleep(2 * time.Hour) // its backoff
		r.requireDone("payout", 1)
		require.Len(r, r.receiptIDs("payout", 1), 1)
		r.requireQuiet()
	})
}

// TestHeirCountsAsAppending: its appends derive their ids from the old consumer, but make its own reset need force.
func TestHeirCountsAsAppending(t *testing.T) {
	runRig(t, func(r *rig) {
		r.appendsReceipts = true
		r.release("office Ended:receipt Paid:payout")
		r.release("office Ended:receipt", "payouts Formerly:office Paid:payout")
		r.add("Paid", "a")

		var appending string
		row := r.Store().Reader().QueryRow(`SELECT group_concat(name) FROM outlog_consumers WHERE appends`)
		require.NoError(r, row.Scan(&appending))
		require.Equal(r, "payouts", appending)
	})
}

// TestResendAtAnHeirIsAReplay: its handler must then not append other content for the same fact.
func TestResendAtAnHeirIsAReplay(t *testing.T) {
	runRig(t, func(r *rig) {
		r.appendsReceipts = true
		r.release("office Ended:receipt Paid:payout")
		r.release("office Ended:receipt", "payouts Formerly:office Paid:payout")
		r.add("Paid", "a")
		r.stop()

		changed := event.Define[int64]("rental", "Paid").Do(func(ctx context.Context, e consumer.Event[int64]) error {
			return r.send(ctx, "payout", e.Data+100)
		})
		require.NoError(r, r.Handle(consumer.Options{Name: "payouts", Start: consumer.Now, Routes: []consumer.Route{changed}}))
		require.NoError(r, r.Start(r.Context()))
		require.NoError(r, r.Store().Engine().Update(r.Context(), func(tx *store.Tx) error {
			_, err := parked.Queue{Consumer: "payouts"}.Resend(r.Context(), tx, parked.HistoryEntry{}, 1)
			return err
		}))

		r.requireDone("payout", 1)
		require.Contains(r, r.health(), "with other content")
	})
}
