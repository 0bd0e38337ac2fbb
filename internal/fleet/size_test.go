package fleet

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestLostRequestsLowerTheLimitForAWhile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var s size
		s.failed(300)
		require.Equal(t, largestRequest, s.limit(), "a small request says nothing about sizes")
		s.failed(40 << 10)
		require.Equal(t, 20<<10, s.limit())
		for range 10 {
			s.failed(s.limit())
		}
		require.Equal(t, smallestRequest, s.limit())
		time.Sleep(regrowAfter)
		require.Equal(t, 2*smallestRequest, s.limit())
		time.Sleep(1000 * regrowAfter)
		require.Equal(t, largestRequest, s.limit())
	})
}
