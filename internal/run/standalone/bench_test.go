package standalone

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/bench"
)

func TestBenchPrintsMeasurementsAndFloors(t *testing.T) {
	report := bench.Report{Figures: []bench.Figure{{Scenario: "relay", Name: "outlog / raw", Unit: "x", Value: 0.6, Low: 0.5, High: 0.7, Target: 0.8}}}
	for want, floors := range map[string]bench.Floors{
		"relay MEDIAN LOWEST HIGHEST outlog / raw 0.60x 0.50x 0.70x":             nil,
		"relay MEDIAN LOWEST HIGHEST FLOOR outlog / raw 0.60x 0.50x 0.70x 0.40x": {"relay: outlog / raw": 0.4},
	} {
		var out strings.Builder
		require.NoError(t, printBench(&out, report, floors))
		_, table, _ := strings.Cut(out.String(), "\n")
		require.Equal(t, want, strings.Join(strings.Fields(table), " "))
	}
}

// TestBenchSpeaksJSON: a report is one line.
func TestBenchSpeaksJSON(t *testing.T) {
	var b benchCmd
	b.JSON = true
	var out strings.Builder

	require.NoError(t, b.printReport(&out, bench.Report{Figures: []bench.Figure{{Scenario: "append"}, {Scenario: "relay"}}}))

	require.JSONEq(t, out.String(), strings.TrimSuffix(out.String(), "\n"))
	require.Equal(t, 1, strings.Count(out.String(), "\n"))
}
