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

	"outlog/internal/dev/testkit"
)

// service is a running `outlog run`.
type service struct {
	t   *testing.T
	cmd *exec.Cmd
	url string
}

// command prepares a call of outlog in a folder.
func (l *life) command(folder string, args ...string) *exec.Cmd {
	self, err := os.Executable()
	require.NoError(l.t, err)
	cmd := exec.CommandContext(l.t.Context(), self, args...)
	cmd.Dir, cmd.Env = folder, append(os.Environ(), asOutlog+"=1")
	return cmd
}

// outlog runs a command that must succeed, and returns its output.
func (l *life) outlog(folder string, args ...string) string {
	l.t.Helper()
	var said bytes.Buffer
	cmd := l.command(folder, args...)
	cmd.Stderr = &said
	out, err := cmd.Output()
	require.NoError(l.t, err, "outlog %v: %s%s", args, out, &said)
	return string(out)
}

func (l *life) logPath() string { return filepath.Join(l.root, "outlog.log") }

// said returns the log of all runs.
func (l *life) said() []byte {
	text, _ := os.ReadFile(l.logPath())
	return text
}

// start starts the service, and returns at its ready line.
func (l *life) start() { l.launch()() }

// launch starts outlog. Each call of awaitReady waits for its next ready line, and makes it the life's service.
func (l *life) launch(args ...string) (awaitReady func()) {
	log, err := os.OpenFile(l.logPath(), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	require.NoError(l.t, err)
	defer log.Close()
	cmd := l.command(l.folder, append([]string{"run", "--from", l.from}, args...)...)
	cmd.Stderr = log
	out, err := cmd.StdoutPipe()
	require.NoError(l.t, err)
	require.NoError(l.t, cmd.Start())
	l.t.Cleanup(func() { _ = cmd.Wait() }) // the test's context has killed it
	lines := json.NewDecoder(out)
	return func() {
		var ready struct{ HTTP string }
		read := make(chan error, 1)
		go func() { read <- lines.Decode(&ready) }()
		require.NoError(l.t, testkit.Receive(l.t, read), "outlog did not start")
		l.service = &service{l.t, cmd, "http://" + ready.HTTP}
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
