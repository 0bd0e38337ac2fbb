package node_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/admin"
	"outlog/internal/health"
	"outlog/outbox"
	"outlog/outlogtest"
)

func TestRelaysLastSuccessIsItsLatestPublication(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := outlogtest.New(t)
		lastSuccess := func() *time.Time {
			cursors, err := health.ReadCursors(t.Context(), n.Store().Reader(), true /* hasOwner */)
			require.NoError(t, err)
			var snapshot admin.Snapshot
			snapshot.Cursors = cursors
			return snapshot.Rows()[0].LastSuccess
		}
		require.Nil(t, lastSuccess())

		dueAt := time.Now().Add(10 * time.Second)
		n.MustAppend(
			outbox.Event{AggregateType: "reminder", AggregateID: "1", Type: "Due", Data: 1, NotBefore: dueAt},
			outbox.Event{AggregateType: "order", AggregateID: "1", Type: "Placed", Data: 1})
		time.Sleep(20 * time.Second)

		require.WithinDuration(t, dueAt, *lastSuccess(), 2*time.Second)
	})
}
