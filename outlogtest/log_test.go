package outlogtest_test

import (
	"io"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/outlogtest"
)

// recorded is a test whose output can be read.
type recorded struct {
	ending
	lines testkit.Lines
}

func (r *recorded) Output() io.Writer { return &r.lines }

// TestNodeLogsToItsTest: warnings go to the test's output, and only while the test runs.
func TestNodeLogsToItsTest(t *testing.T) {
	test := &recorded{ending: ending{TB: t, dir: t.TempDir()}}
	log := outlogtest.New(test).Logger("shop")
	log.Info("routine")
	log.Warn("in time")
	test.end()
	log.Warn("too late")
	require.Equal(t, 1, test.lines.With("component=shop"))
	require.Equal(t, 1, test.lines.With("in time"))
}
