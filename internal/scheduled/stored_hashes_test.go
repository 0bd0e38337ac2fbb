package scheduled

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestRunIDNeverChanges(t *testing.T) {
	require.Equal(t, "01MFZERQ209JPNNNN0K8PB2TFH", runID("0123456789abcdef", "shop-1/", "fines", time.Unix(1803868200, 0)))
}
