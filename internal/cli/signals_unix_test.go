//go:build unix

package cli

import (
	"os/exec"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestCommandsDoNotInheritAnIgnoredSIGPIPE: a pipeline in a command would never end.
func TestCommandsDoNotInheritAnIgnoredSIGPIPE(t *testing.T) {
	_, stop := untilSignal()
	defer stop()
	require.EqualError(t, exec.CommandContext(t.Context(), "sh", "-c", "kill -PIPE $$").Run(), "signal: broken pipe")
}
