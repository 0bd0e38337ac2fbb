//go:build unix

package simulation

import (
	"bytes"
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/platform"
	"outlog/internal/dev/testkit"
)

// service is a running `outlog run`.
type service struct {
	t   *testing.T
	cmd *exec.Cmd
	url string
}

// command prepares a call of outlog in a folder.
func (sim *simulation) command(folder string, args ...string) *exec.Cmd {
	self, err := os.Executable()
	require.NoError(sim.t, err)
	cmd := exec.CommandContext(sim.t.Context(), self, args...)
	cmd.Dir, cmd.Env = folder, append(os.Environ(), asOutlog+"=1")
	return cmd
}

// outlog runs a command that must succeed, and returns its output.
func (sim *simulation) outlog(folder string, args ...string) string {
	sim.t.Helper()
	var said bytes.Buffer
	cmd := sim.command(folder, args...)
	cmd.Stderr = &said
	out, err := cmd.Output()
	require.NoError(sim.t, err, "outlog %v: %s%s", args, out, &said)
	return string(out)
}

func (sim *simulation) logPath() string { return filepath.Join(sim.root, "outlog.log") }

// serviceLog returns the log of all runs.
func (sim *simulation) serviceLog() []byte {
	text, _ := os.ReadFile(sim.logPath())
	return text
}

// start starts the service, and returns at its ready line.
func (sim *simulation) start() { sim.launch()() }

// launch starts outlog. Each call of awaitReady waits for its next ready line, and makes it the simulation's service.
func (sim *simulation) launch(args ...string) (awaitReady func()) {
	log, err := os.OpenFile(sim.logPath(), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	require.NoError(sim.t, err)
	defer log.Close()
	cmd := sim.command(sim.folder, append([]string{"run", "--from", sim.from}, args...)...)
	cmd.Stderr = log
	out, err := cmd.StdoutPipe()
	require.NoError(sim.t, err)
	require.NoError(sim.t, cmd.Start())
	sim.t.Cleanup(func() { _ = cmd.Wait() }) // the test's context has killed it
	lines := json.NewDecoder(out)
	return func() {
		var ready struct{ HTTP, Dir string }
		read := make(chan error, 1)
		go func() { read <- lines.Decode(&ready) }()
		require.NoError(sim.t, testkit.Receive(sim.t, read), "outlog did not start")
		if !filepath.IsAbs(ready.Dir) {
			ready.Dir = filepath.Join(cmd.Dir, ready.Dir)
		}
		token := platform.GeneratedToken(filepath.Join(ready.Dir, "outlog.db"))
		sim.service = &service{sim.t, cmd, "http://:" + token + "@" + ready.HTTP}
	}
}

func (s *service) signal(signal os.Signal) { require.NoError(s.t, s.cmd.Process.Signal(signal)) }

func (s *service) kill() {
	s.signal(os.Kill)
	require.EqualError(s.t, s.cmd.Wait(), "signal: killed", "outlog had ended by itself")
}

func (s *service) stop() {
	s.signal(syscall.SIGTERM)
	ended := make(chan error, 1)
	go func() { ended <- s.cmd.Wait() }()
	require.NoError(s.t, testkit.Receive(s.t, ended))
}
