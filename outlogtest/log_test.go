package outlogtest_test

import (
	"io"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/outlogtest"
)

// outputRecordingTB is a test whose output can be read.
type outputRecordingTB struct {
	manualCleanupTB
	lines testkit.Lines
}

func (r *outputRecordingTB) Output() io.Writer { return &r.lines }

// TestNodeLogsToItsTest: warnings go to the test's output, and only while the test runs.
func TestNodeLogsToItsTest(t *testing.T) {
	test := &outputRecordingTB{manualCleanupTB: manualCleanupTB{TB: t, dir: t.TempDir()}}
	log := outlogtest.New(test).Logger("shop")

	log.Info("routine")
	log.Warn("in time")
	test.runCleanups()
	log.Warn("too late")

	require.Equal(t, 1, test.lines.With("component=shop"))
	require.Equal(t, 1, test.lines.With("in time"))
}
