package ops

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestMetricsAreNamedAndExplained: names follow Prometheus's conventions, and the HELP lines are the only reference.
func TestMetricsAreNamedAndExplained(t *testing.T) {
	t.Parallel()
	for _, m := range allMetrics {
		require.Regexp(t, `^outlog_[a-z_]+$`, m.name)
		require.Equal(t, m.kind == "counter", strings.HasSuffix(m.name, "_total"), m.name)
		require.NotEmpty(t, m.help, m.name)
	}
}
