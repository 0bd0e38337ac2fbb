package standalone

import (
	"bufio"
	"context"
	"encoding/json"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"outlog/internal/cli"
	"outlog/internal/cli/locate"
	"outlog/internal/dev/testkit"
	runner "outlog/internal/run"
	"outlog/internal/run/installation"
	"outlog/node"
)

// TestInstalledServiceIsFound: on a server with the package, commands mean its service,
// unless there is a log here. serve begins a log of its own.
func TestInstalledServiceIsFound(t *testing.T) {
	enterWorkingDir(t, nil)
	at := t.TempDir()
	installed := installation.InstalledFile
	t.Cleanup(func() { installation.InstalledFile = installed })
	installation.InstalledFile = filepath.Join(at, "outlog.yaml")
	require.NoError(t, os.WriteFile(installation.InstalledFile, []byte("dir: events\n"), 0o600))
	require.Equal(t, locate.FallbackDir, installation.FindDir(), "the service has not run yet")

	n, err := node.Open(t.Context(), node.Options{Dir: filepath.Join(at, "events")})
	require.NoError(t, err)
	require.NoError(t, n.Close())
	require.Contains(t, call(t, t.Context(), "status").stdout, filepath.Join(at, "events"))
	require.Contains(t, call(t, t.Context(), "check").stdout, installation.InstalledFile)
	require.Contains(t, call(t, t.Context(), "serve --help").stdout, locate.FallbackDir)
	withForbiddenWorkingDir(t, at, func() {
		require.Equal(t, filepath.Join(at, "events"), installation.FindDir())
		config, err := (&runFlags{}).loadForCheck()
		require.NoError(t, err)
		require.Equal(t, installation.InstalledFile, config.File)
	})
	require.NoError(t, os.WriteFile(runner.FileName, []byte("dir: mine\n"), 0o600))
	require.Equal(t, "mine", installation.FindDir(), "the configuration here comes first")
}

func TestReloadNamesTheSyntaxErrorOfTheInstalledFile(t *testing.T) {
	enterWorkingDir(t, nil)
	installed := installation.InstalledFile
	t.Cleanup(func() { installation.InstalledFile = installed })
	installation.InstalledFile = filepath.Join(t.TempDir(), "outlog.yaml")
	require.NoError(t, os.WriteFile(installation.InstalledFile, []byte("dir: events\ndeliver: [\n"), 0o600))

	reload := call(t, t.Context(), "reload")

	require.Equal(t, 1, reload.status)
	require.Contains(t, reload.stderr, installation.InstalledFile+":3:")
}

// withForbiddenWorkingDir calls fn as a user who may read the folder open, and may not enter the working directory.
func withForbiddenWorkingDir(t *testing.T, open string, fn func()) {
	here, err := os.Getwd()
	require.NoError(t, err)
	require.NoError(t, os.Chmod(here, 0))
	defer func() { require.NoError(t, os.Chmod(here, 0o700)) }()
	if os.Geteuid() == 0 { // root enters every directory
		require.NoError(t, os.Chmod(filepath.Dir(open), 0o755))
		require.NoError(t, filepath.WalkDir(open, func(path string, _ fs.DirEntry, _ error) error { return os.Chown(path, 4711, 4711) }))
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		require.NoError(t, unix.Setfsuid(4711))
		defer unix.Setfsuid(0)
	}
	_, err = os.Stat(".")
	require.ErrorIs(t, err, fs.ErrPermission)
	fn()
}

// TestRunSaysWhenItIsReady: one line on stdout, with the address and the directory that
// the other commands find by themselves; a signal to stop ends it with 0, and a wrong
// configuration that it is told to read changes nothing.
func TestRunSaysWhenItIsReady(t *testing.T) {
	enterWorkingDir(t, nil)
	require.NoError(t, os.WriteFile("outlog.yaml", []byte("dir: events\ndeliver: { reports: { pull: true } }\n"), 0o600))
	for _, line := range []string{"run --http 127.0.0.1:0", "run --http 127.0.0.1:0 --dir other"} {
		ctx, stop := context.WithCancel(testkit.Limited(t))
		out, stdout := io.Pipe()
		var errs testkit.Lines
		ended := make(chan int, 1)
		go func() {
			ended <- run(ctx, strings.Fields(line), cli.Output{Out: stdout, Err: &errs})
			_ = stdout.Close()
		}()
		text, err := bufio.NewReader(out).ReadBytes('\n')
		require.NoError(t, err)
		var ready readyDocument
		require.NoError(t, json.Unmarshal(text, &ready))
		require.Equal(t, readyEvent, ready.Event)
		require.Regexp(t, `^127\.0\.0\.1:\d+$`, ready.HTTP)
		if ready.Dir != "other" {
			require.Equal(t, "events", ready.Dir)
			require.Eventually(t, func() bool { return strings.Contains(call(t, t.Context(), "status").stdout, "reports") }, testkit.Limit, 10*time.Millisecond)
			require.Equal(t, "events", installation.FindDir())
			require.NoError(t, os.Rename("outlog.yaml", "other.yaml"))
			require.Equal(t, locate.FallbackDir, installation.FindDir())
			require.NoError(t, os.Symlink("events", "app.db.outlog"))
			require.Equal(t, "app.db.outlog", installation.FindDir(), "after `outlog run --db app.db`")

			require.NoError(t, os.WriteFile("outlog.yaml", []byte("dir: events\ndeliver: { reports: { pul: true } }\n"), 0o600))
			require.NoError(t, syscall.Kill(os.Getpid(), syscall.SIGHUP))
			require.Eventually(t, func() bool { return strings.Contains(errs.String(), "outlog.yaml:2:23: unknown key") }, testkit.Limit, time.Millisecond)
			require.NoError(t, os.WriteFile("outlog.yaml", []byte("dir: events\n"), 0o600))
		}
		stop()
		require.Equal(t, cli.ExitOK, testkit.Receive(t, ended), errs.String())
	}
}
