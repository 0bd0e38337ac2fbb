package parked

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/store"
)

// TestSkippedOrBlocked: a page of the log without what is parked, was discarded, or is blocked, for
// both values of SkipDead.
func TestSkippedOrBlocked(t *testing.T) {
	for _, skipDead := range []bool{false, true} {
		f := newQueueFixture(t, skipDead)
		a, b := f.append("a", 3), f.append("b", 3)
		none, err := f.queue.SkippedOrBlocked(t.Context(), f.db.Reader(), 1, 6)
		require.NoError(t, err)
		require.Empty(t, none)
		f.inTransaction(func(ctx context.Context, tx *store.Tx) error {
			err := f.queue.Fail(ctx, tx, &a[0], Failure{Attempt: 1, Dead: true, Error: "no"})
			if err == nil {
				err = f.queue.Fail(ctx, tx, &b[0], Failure{Attempt: 1, Dead: true, Error: "no"})
			}
			if err == nil {
				_, err = f.queue.Discard(ctx, tx, IsDead, HistoryEntry{Reason: "enough"}, b[0].EventID)
			}
			return err
		})
		got, err := f.queue.SkippedOrBlocked(t.Context(), f.db.Reader(), 1, 6)
		require.NoError(t, err)
		want := map[int64]Obstacle{a[0].Position: ParkedOrDiscarded, b[0].Position: ParkedOrDiscarded}
		if !skipDead {
			want[a[1].Position], want[a[2].Position] = BehindParkedEvent, BehindParkedEvent
		}
		require.Equal(t, want, got)
		require.Contains(t, testkit.QueryPlan(t, f.db.Reader(), f.queue.queryText(selectSkippedOrBlocked), "c", 1, 6),
			"SEARCH e USING COVERING INDEX outlog_parked_aggregate (aggregate_id=? AND aggregate_type=? AND consumer=? AND state=? AND position<?)")
	}
}
