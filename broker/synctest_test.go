package broker

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/platform"
)

// TestBrokerRunsInSynctestBubble: a broker lives in a testing/synctest bubble, where ten minutes are over at
// once. It also stops there without any wait, even while a source waits for messages.
func TestBrokerRunsInSynctestBubble(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := fastOptions(t)
		o.HealthInterval = time.Minute
		b, p, stop := startBroker(t, o)
		s := b.Hints(fromStart)
		_, err := p.Append(t.Context(), 0, messages(1, 1))
		require.NoError(t, err)
		fetch(t, s, 1)
		time.Sleep(10 * time.Minute)
		_, err = p.Append(t.Context(), 1, messages(2, 1))
		require.NoError(t, err)
		requireOrder(t, fetch(t, s, 1), 2, 2)
		began := time.Now()
		stop()
		require.Less(t, time.Since(began), 50*time.Millisecond, "the server waits to tell our own pull request that it ends")
	})
	require.False(t, platform.InBubble())
}
