package standalone

import (
	"bufio"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
)

// TestGroupLockoutIsReported: outlog runs as the files' owner, and the application writes through their group.
func TestGroupLockoutIsReported(t *testing.T) {
	testkit.NeedsRoot(t)
	const deploy, web = 4711, 4712
	const advice = "`chown -R USER: app.db* app.db.outlog`, and run outlog as that user"

	dir := t.TempDir()
	require.NoError(t, os.Chmod(filepath.Dir(dir), 0o755))
	require.NoError(t, os.Chown(dir, deploy, web))
	create := func(name string, group int, content []byte) {
		path := filepath.Join(dir, name)
		require.NoError(t, os.WriteFile(path, content, 0o600))
		require.NoError(t, os.Chown(path, deploy, group))
		require.NoError(t, os.Chmod(path, 0o775))
	}
	program, err := os.ReadFile("/proc/self/exe")
	require.NoError(t, err)
	create("outlog", web, program)
	create("outlog.yaml", web, []byte("database: [app.db, 'shop-*.db']\ndir: app.db.outlog\n"))
	for _, name := range []string{"app.db", "shop-1.db", "shop-2.db"} {
		create(name, web, nil)
	}

	asDeploy := func(args ...string) *exec.Cmd {
		cmd := exec.CommandContext(t.Context(), "./outlog", args...)
		cmd.Dir = dir
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: deploy, Gid: deploy}}
		return cmd
	}
	outputOf := func(command string) string {
		out, _ := asDeploy(command).CombinedOutput() // The empty files have problems of their own.
		return string(out)
	}

	var log strings.Builder
	service := asDeploy("run", "--http", "127.0.0.1:0")
	service.Stderr = &log
	stdout, err := service.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, service.Start())
	require.True(t, bufio.NewScanner(stdout).Scan(), "the service starts")
	liveStatus := outputOf("status")
	require.NoError(t, service.Process.Signal(syscall.SIGTERM))
	require.NoError(t, service.Wait())

	for _, text := range []string{log.String(), liveStatus, outputOf("check"), outputOf("status"), outputOf("doctor")} {
		require.Contains(t, text, advice)
		require.Contains(t, text, "1 more file is at risk")
	}
	require.Regexp(t, `NOTE +source app.db: the group`, liveStatus)

	create("app.db-shm", deploy, nil)
	require.Regexp(t, `WARNING +source app.db: the group .* but not app.db-shm`, outputOf("status"))

	// A setgid folder helps only if the umask lets the group write.
	for _, pattern := range []string{"*-shm", "*-wal"} {
		paths, err := filepath.Glob(filepath.Join(dir, pattern))
		require.NoError(t, err)
		for _, path := range paths {
			require.NoError(t, os.Remove(path))
		}
	}
	require.NoError(t, os.Chmod(dir, 0o775|os.ModeSetgid))
	statusWithUmask := func(mask string) string {
		cmd := asDeploy("-c", "umask "+mask+"; exec ./outlog status")
		cmd.Path = "/bin/sh"
		out, _ := cmd.CombinedOutput()
		return string(out)
	}
	require.Contains(t, statusWithUmask("077"), "UMask=0007")
	require.NotContains(t, statusWithUmask("007"), "the group")
}
