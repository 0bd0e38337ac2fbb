package cli

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// TestTrend: what --watch says of a part's progress.
func TestTrend(t *testing.T) {
	require.Equal(t, []string{"100/s", "100/s, caught up in 10s", "0.00/s, falls behind", "0.00/s", "5.00/s"},
		[]string{trendText(2, 200, 0, 5), trendText(1, 100, 1000, 1100), trendText(1, 0, 10, 5), trendText(1, -7, 3, 3), trendText(2, 10, 10, 10)})
}
