package cli

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/admin/serviceclient"
	"outlog/internal/base/platform"
)

// TestTrend: what --watch says of a part's progress.
func TestTrend(t *testing.T) {
	require.Equal(t, []string{"100/s", "100/s, caught up in 10s", "0.00/s, falls behind", "0.00/s", "5.00/s"},
		[]string{trendText(2, 200, 0, 5), trendText(1, 100, 1000, 1100), trendText(1, 0, 10, 5), trendText(1, -7, 3, 3), trendText(2, 10, 10, 10)})
}

func TestStatusShowsTheReplica(t *testing.T) {
	at := time.Date(2027, 1, 5, 14, 30, 0, 0, time.UTC)
	printed := func(confirmedAt time.Time, lag *platform.ReplicaLag) string {
		var d statusDocument
		d.Owner = &platform.Owner{ReplicaLag: lag}
		d.Running = &serviceclient.Status{ReplicaConfirmedAt: confirmedAt}

		var out strings.Builder
		d.printNode(&out)
		return out.String()
	}

	require.NotContains(t, printed(time.Time{}, nil), "replica")
	require.Contains(t, printed(at, nil), "replica\tup to date, last confirmed at 2027-01-05T14:30:00Z\n")
	require.Contains(t, printed(at, &platform.ReplicaLag{Since: at}), "replica\tbehind since 2027-01-05T14:30:00Z\n")
}
