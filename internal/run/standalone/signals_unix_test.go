//go:build unix

package standalone

import (
	"bufio"
	"io"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/cli"
	"outlog/internal/dev/testkit"
)

// TestCommandsDoNotInheritAnIgnoredSIGPIPE: a pipeline in a command would never end.
func TestCommandsDoNotInheritAnIgnoredSIGPIPE(t *testing.T) {
	testkit.NeedsPrograms(t, "sh")
	_, stop := cli.HandleSignals()
	defer stop()
	require.EqualError(t, exec.CommandContext(t.Context(), "sh", "-c", "kill -PIPE $$").Run(), "signal: broken pipe")
}

// TestStopsWhenItsWrapperIsKilled: the shell stands in for the script of the npm package.
func TestStopsWhenItsWrapperIsKilled(t *testing.T) {
	testkit.NeedsPrograms(t, "sh")
	dir := filepath.Join(t.TempDir(), "data")
	wrapper := exec.Command("sh", "-c", `OUTLOG_WRAPPER_PID=$$ outlog run --dir "$0" --http 127.0.0.1:0 & wait`, dir)
	wrapper.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	out, err := wrapper.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, wrapper.Start())
	defer func() { _, _ = syscall.Kill(-wrapper.Process.Pid, syscall.SIGKILL), wrapper.Wait() }()
	stdout := bufio.NewReader(out)
	ready, err := stdout.ReadString('\n')
	require.NoError(t, err)
	require.Contains(t, ready, "ready")

	require.NoError(t, wrapper.Process.Kill())
	ended := make(chan error, 1)
	go func() { _, err := io.Copy(io.Discard, stdout); ended <- err }()
	require.NoError(t, testkit.Receive(t, ended))
	require.NoFileExists(t, filepath.Join(dir, "outlog.db-wal"), "it stopped cleanly")
}
