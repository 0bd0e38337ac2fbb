package fleet

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestLostRequestsLowerTheLimitForAWhile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var s requestSizer
		s.recordLostRequest(300)
		require.Equal(t, maxRequestBytes, s.limit(), "a small request says nothing about sizes")
		s.recordLostRequest(40 << 10)
		require.Equal(t, 20<<10, s.limit())
		for range 10 {
			s.recordLostRequest(s.limit())
		}
		require.Equal(t, minRequestBytes, s.limit())
		time.Sleep(limitDoublingInterval)
		require.Equal(t, 2*minRequestBytes, s.limit())
		time.Sleep(1000 * limitDoublingInterval)
		require.Equal(t, maxRequestBytes, s.limit())
	})
}
