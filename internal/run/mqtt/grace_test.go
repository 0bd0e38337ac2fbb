package mqtt

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/engine/dispatch"
)

func TestSubscriberGrace(t *testing.T) {
	start := time.Now()
	verdictAt := func(g *subscriberGrace, elapsed time.Duration) dispatch.Verdict {
		return g.apply(dispatch.Result{Verdict: dispatch.Delivered, NoSubscriber: true}, start.Add(elapsed)).Verdict
	}
	reconnect := func(g *subscriberGrace, elapsed time.Duration) {
		g.recordOutage()
		g.recordConnection(start.Add(elapsed))
	}

	t.Run("none after a first connection", func(t *testing.T) {
		var g subscriberGrace
		g.recordConnection(start)

		require.Equal(t, dispatch.Delivered, verdictAt(&g, 0))
	})

	t.Run("one minute after each outage", func(t *testing.T) {
		var g subscriberGrace
		for _, elapsed := range []time.Duration{0, 50 * time.Second, 2 * time.Minute} {
			reconnect(&g, elapsed)

			require.Equal(t, dispatch.Later, verdictAt(&g, elapsed+59*time.Second))
			require.Equal(t, dispatch.Delivered, verdictAt(&g, elapsed+time.Minute))
		}
	})

	t.Run("ends on a link that keeps failing", func(t *testing.T) {
		var g subscriberGrace
		const interval = 20 * time.Second
		for elapsed := time.Duration(0); elapsed <= maxGracePeriod+interval; elapsed += interval {
			reconnect(&g, elapsed)
		}

		require.Equal(t, dispatch.Delivered, verdictAt(&g, maxGracePeriod+gracePeriod-interval))
	})
}
