package ops

import (
	"flag"
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

var update = flag.Bool("update", false, "rewrite the tables of docs/reference/metrics.md")

// headings has the heading of each group of metrics, by the name of its first metric.
var headings = map[string]string{
	"outlog_start_time_seconds": "Health",
	"outlog_log_head_position":  "The log and its writer",
	"outlog_relay_position":     "The NATS stream",
	"outlog_consumer_stalled":   "Targets and consumers",
	"outlog_upstream_position":  "Sites and headquarters",
	"outlog_subscription_up":    "Subscriptions",
	"outlog_capture_state":      "Capture",
	"outlog_database_bytes":     "Disk",
}

// TestMetricsPage generates the tables of docs/reference/metrics.md.
func TestMetricsPage(t *testing.T) {
	t.Parallel()
	const (
		page    = "../docs/reference/metrics.md"
		command = "`go test -run TestMetricsPage ./ops -update`"
	)
	tables := "<!-- Generated from ops/metrics_table.go by " + command + ". Do not edit. -->\n"
	for _, m := range allMetrics {
		require.Regexp(t, `^outlog_[a-z_]+$`, m.name)
		require.Equal(t, m.kind == "counter", strings.HasSuffix(m.name, "_total"), m.name)
		if heading, ok := headings[m.name]; ok {
			tables += "\n### " + heading + "\n\n| metric | kind | meaning |\n|---|---|---|\n"
		}
		name := m.name
		if len(m.labels) > 0 {
			name += "{" + strings.Join(m.labels, ", ") + "}"
		}
		tables += fmt.Sprintf("| `%s` | %s | %s |\n", name, m.kind, m.help)
	}
	tables += "\n<!-- End of the generated tables. -->"
	text, err := os.ReadFile(page)
	require.NoError(t, err)
	written := regexp.MustCompile(`(?s)<!-- Generated .*<!-- End .*?-->`).FindString(string(text))
	require.NotEmpty(t, written)
	if *update {
		require.NoError(t, os.WriteFile(page, []byte(strings.Replace(string(text), written, tables, 1)), 0o644))
		return
	}
	require.Equal(t, tables, written, "run "+command)
}
