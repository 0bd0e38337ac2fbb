package cli

import (
	"bufio"
	"context"
	"encoding/json"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	runner "outlog/internal/run"
	"outlog/internal/testkit"
	"outlog/node"
)

// TestInstalledServiceIsFound: on a server with the package, commands mean its service,
// unless there is a log here. serve begins a log of its own.
func TestInstalledServiceIsFound(t *testing.T) {
	atWork(t, nil)
	at := t.TempDir()
	installed := installedConfig
	t.Cleanup(func() { installedConfig = installed })
	installedConfig = filepath.Join(at, "outlog.yaml")
	require.NoError(t, os.WriteFile(installedConfig, []byte("dir: events\n"), 0o600))
	require.Equal(t, usualDir, defaultDir(), "the service has not run yet")

	n, err := node.Open(t.Context(), node.Options{Dir: filepath.Join(at, "events")})
	require.NoError(t, err)
	require.NoError(t, n.Close())
	require.Contains(t, call(t, t.Context(), "status").stdout, filepath.Join(at, "events"))
	require.Contains(t, call(t, t.Context(), "check").stdout, installedConfig)
	require.Contains(t, call(t, t.Context(), "serve --help").stdout, usualDir)
	require.NoError(t, os.WriteFile(runner.FileName, []byte("dir: mine\n"), 0o600))
	require.Equal(t, usualDir, defaultDir(), "the configuration here comes first")
}

// TestRunSaysWhenItIsReady: one line on stdout, with the address and the directory that
// the other commands find by themselves; a signal to stop ends it with 0, and a wrong
// configuration that it is told to read changes nothing.
func TestRunSaysWhenItIsReady(t *testing.T) {
	atWork(t, nil)
	require.NoError(t, os.WriteFile("outlog.yaml", []byte("dir: events\ndeliver: { reports: { pull: true } }\n"), 0o600))
	for _, line := range []string{"run --http 127.0.0.1:0", "run --http 127.0.0.1:0 --dir other"} {
		ctx, stop := context.WithCancel(testkit.Limited(t))
		out, stdout := io.Pipe()
		var errs testkit.Lines
		ended := make(chan int, 1)
		go func() { ended <- run(ctx, strings.Fields(line), output{stdout, &errs}); _ = stdout.Close() }()
		text, err := bufio.NewReader(out).ReadBytes('\n')
		require.NoError(t, err)
		var ready readyDocument
		require.NoError(t, json.Unmarshal(text, &ready))
		require.Equal(t, readyEvent, ready.Event)
		require.Regexp(t, `^127\.0\.0\.1:\d+$`, ready.HTTP)
		if ready.Dir != "other" {
			require.Equal(t, "events", ready.Dir)
			require.Eventually(t, func() bool { return strings.Contains(call(t, t.Context(), "status").stdout, "reports") }, testkit.Limit, 10*time.Millisecond)
			require.Equal(t, "events", defaultDir())
			require.NoError(t, os.Rename("outlog.yaml", "other.yaml"))
			require.Equal(t, usualDir, defaultDir())
			require.NoError(t, os.Symlink("events", "app.db.outlog"))
			require.Equal(t, "app.db.outlog", defaultDir(), "after `outlog run --db app.db`")

			require.NoError(t, os.WriteFile("outlog.yaml", []byte("dir: events\ndeliver: { reports: { pul: true } }\n"), 0o600))
			require.NoError(t, syscall.Kill(os.Getpid(), syscall.SIGHUP))
			require.Eventually(t, func() bool { return strings.Contains(errs.String(), "outlog.yaml:2:23: unknown key") }, testkit.Limit, time.Millisecond)
			require.NoError(t, os.WriteFile("outlog.yaml", []byte("dir: events\n"), 0o600))
		}
		stop()
		require.Equal(t, exitOK, testkit.Receive(t, ended), errs.String())
	}
}
