package consumer_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/internal/engine/dispatch"
	"outlog/store"
)

// TestNarrowedTargetCountsUnreadEvents: a target drops them, unlike a consumer with handlers, and says how many.
func TestNarrowedTargetCountsUnreadEvents(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, store.Options{})
		s := &sender{answer: func([]dispatch.Event) (time.Duration, dispatch.Result) { return 0, delivered }}
		_, stop := r.run(nil, newReloadable(s, 1).options())
		synctest.Wait()
		stop()
		r.cancelled("a")
		r.cancelled("b")
		placed := r.append("a")

		var log testkit.Lines
		o := newReloadable(s, 1, "Placed").options()
		o.Logger = log.Logger()
		r.run(nil, o)
		time.Sleep(time.Second)
		require.Equal(t, []int64{placed}, s.positions())
		require.Zero(t, r.count(`outlog_parked`))
		require.Equal(t, 1, log.With(`no longer takes their types" consumer=c events=2`))
	})
}
