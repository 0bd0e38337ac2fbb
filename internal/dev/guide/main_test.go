//go:build unix

package guide

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/internal/run/standalone"
)

const root = "../../.."

// TestMain acts as outlog if it is called by that name.
func TestMain(m *testing.M) {
	if filepath.Base(os.Args[0]) == "outlog" {
		os.Exit(standalone.Main(os.Args[1:], os.Stdout, os.Stderr))
	}
	os.Exit(m.Run())
}

// shell runs command lines in a folder, with outlog on its PATH.
type shell struct {
	t   *testing.T
	dir string
	env []string
}

func newShell(t *testing.T, dir string) *shell {
	testkit.NeedsPrograms(t, "sh")
	bin := t.TempDir()
	program, err := os.Executable()
	require.NoError(t, err)
	require.NoError(t, os.Symlink(program, filepath.Join(bin, "outlog")))
	return &shell{t, dir, append(os.Environ(), "PATH="+bin+":"+os.Getenv("PATH"), "NO_PROXY=127.0.0.1", "no_proxy=127.0.0.1")}
}

func (s *shell) command(line string) *exec.Cmd {
	cmd := exec.CommandContext(testkit.Limited(s.t), "sh", "-c", line)
	cmd.Dir, cmd.Env = s.dir, s.env
	return cmd
}

// run returns what a command line prints on stdout and stderr.
func (s *shell) run(line string) (string, error) {
	out, err := s.command(line).CombinedOutput()
	return string(bytes.TrimSpace(out)), err
}

// start runs a program until the test ends, and returns its stdout.
func (s *shell) start(line string) *testkit.Lines {
	var out, errs testkit.Lines
	cmd := s.command("exec " + line)
	cmd.Stdout, cmd.Stderr, cmd.SysProcAttr = &out, &errs, &syscall.SysProcAttr{Setpgid: true}
	require.NoError(s.t, cmd.Start())
	s.t.Cleanup(func() {
		_, _ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL), cmd.Wait()
		if s.t.Failed() {
			s.t.Logf("%s:\n%s", line, errs.String())
		}
	})
	return &out
}

// await repeats read until it returns a text that fits, and fails the test if none does in time.
func await(t *testing.T, what string, read func() string, fits func(string) bool) {
	t.Helper()
	for end := time.Now().Add(testkit.Limit); ; time.Sleep(50 * time.Millisecond) {
		got := read()
		if fits(got) {
			return
		}
		require.True(t, time.Now().Before(end), "%s\nbut it prints:\n%s", what, got)
	}
}
