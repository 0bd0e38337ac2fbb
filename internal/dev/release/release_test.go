package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// command runs a program and returns its output.
func command(t *testing.T, name string, args ...string) string {
	t.Helper()
	var stderr bytes.Buffer
	ctx, cancel := context.WithTimeout(t.Context(), 5*waitLimit) // a build from an empty cache is among them
	defer cancel()
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	require.NoError(t, err, "%s %v: %s%s", name, args, out, stderr.String())
	return string(out)
}

// taggedClone returns a clone of this source tree, changes that are not committed included,
// whose only commit has the tag v1.98.7.
func taggedClone(t *testing.T) string {
	t.Helper()
	dir := filepath.Join(t.TempDir(), "outlog")
	git := []string{"--git-dir=" + filepath.Join(dir, ".git"), "-c", "user.name=test", "-c", "user.email=test@example.com", "-c", "commit.gpgsign=false"}
	command(t, "git", "init", "--quiet", dir)
	command(t, "git", append(git, "--work-tree=../../..", "add", "--all", "../../..")...)
	command(t, "git", append(git, "--work-tree=../../..", "commit", "--quiet", "--message=source")...)
	command(t, "git", append(git, "tag", "v1.98.7")...)
	command(t, "git", "-C", dir, "reset", "--quiet", "--hard")
	return dir
}

// TestRelease: two builds in different directories are equal byte for byte, with the tag
// as version. The program of the archive works where nothing else is, as in a container,
// and the packages hold what they should.
func TestRelease(t *testing.T) {
	source, out, again := taggedClone(t), t.TempDir(), t.TempDir()
	target := "linux/" + runtime.GOARCH
	require.NoError(t, release(source, out, []string{target}))
	other := filepath.Join(t.TempDir(), "elsewhere")
	command(t, "git", "clone", "--quiet", source, other)
	require.NoError(t, release(other, again, []string{target}))
	sums, err := os.ReadFile(filepath.Join(out, "SHA256SUMS"))
	require.NoError(t, err)
	repeated, err := os.ReadFile(filepath.Join(again, "SHA256SUMS"))
	require.NoError(t, err)
	require.Equal(t, string(sums), string(repeated))
	require.Equal(t, 7, strings.Count(string(sums), "1.98.7"), string(sums))

	name := filepath.Join(out, "outlog_1.98.7_linux_"+runtime.GOARCH)
	root := t.TempDir()
	command(t, "tar", "-C", root, "-xzf", name+".tar.gz")
	root = filepath.Join(root, "outlog-1.98.7")
	for _, file := range []string{"LICENSE", "THIRD_PARTY.txt", "Containerfile", "outlog.bash", "outlog.service", "outlog-run.1", "docs/guide/01-install.md", "docs/reference/run.md", "docs/monitoring/rules.yml", "clients/node/README.md"} {
		require.FileExists(t, filepath.Join(root, file))
	}
	require.Regexp(t, `outlog +v1\.98\.7\n`, command(t, filepath.Join(root, "outlog"), "version"))

	unit, err := os.ReadFile(filepath.Join(root, "outlog.service"))
	require.NoError(t, err)
	for _, line := range regexp.MustCompile(`(?m)^Exec\w+=(\S+)`).FindAllStringSubmatch(string(unit), -1) {
		require.Contains(t, []string{"/usr/bin/outlog", "/bin/sh"}, line[1], "the packages depend on no other program")
	}

	var bom struct {
		Components []struct{ Name, Version string }
	}
	b, err := os.ReadFile(name + ".cdx.json")
	require.NoError(t, err)
	require.NoError(t, json.Unmarshal(b, &bom))
	require.Contains(t, string(b), "pkg:golang/modernc.org/sqlite@v")
	require.Greater(t, len(bom.Components), 30)

	t.Run("pip", func(t *testing.T) { followPython(t, out) })
	t.Run("npm", func(t *testing.T) { followNode(t, out) })
	checkInstallation(t, filepath.Join(out, "outlog_1.98.7_"+runtime.GOARCH+".deb"))
}

// checkInstallation installs the package, runs what its unit runs, and removes it again. That
// changes the machine, so it has to be allowed.
func checkInstallation(t *testing.T, deb string) {
	if os.Getenv("OUTLOG_TEST_INSTALL") == "" {
		t.Log("the package is not installed: OUTLOG_TEST_INSTALL=1 allows that to root on Debian")
		return
	}
	t.Cleanup(func() {
		_ = exec.CommandContext(context.Background(), "dpkg", "--purge", "outlog").Run()
	})
	command(t, "dpkg", "--install", deb)
	require.FileExists(t, "/usr/share/man/man1/outlog.1")
	require.FileExists(t, "/usr/share/doc/outlog/docs/reference/run.md")
	const unit = "/usr/lib/systemd/system/outlog.service"
	if _, err := exec.LookPath("systemd-analyze"); err == nil {
		command(t, "systemd-analyze", "verify", "--man=no", unit)
		command(t, "systemd-analyze", "security", "--offline=yes", "--threshold=40", unit)
	}

	// An application's folder, and its file in WAL mode, open all the time.
	folder, err := os.MkdirTemp("", "outlog-application-") // t.TempDir is closed to other users
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, os.RemoveAll(folder)) })
	require.NoError(t, os.Chown(folder, nobody, nobody))
	app := startApplication(t, folder)

	received := make(chan string, 10)
	receiver := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		b, _ := io.ReadAll(r.Body)
		received <- string(b)
	}))
	defer receiver.Close()
	configure := func(text string) { require.NoError(t, os.WriteFile("/etc/outlog.yaml", []byte(text), 0o644)) }
	configure(fmt.Sprintf("database: %s/app.db\ndeliver: { hook: { webhook: %q } }\nhttp: 127.0.0.1:0\n", folder, receiver.URL))

	stop := startUnit(t, unit)
	app("first")
	require.Contains(t, receive(t, received), `"first"`)
	stop()

	command(t, "dpkg", "--install", deb) // as an upgrade does
	stop = startUnit(t, unit)
	app("second")
	second := receive(t, received)
	require.Contains(t, second, `"second"`)
	require.Contains(t, second, `"position":2`, "the log goes on")
	stop()

	// The log of the first released version is migrated, and the service says so.
	command(t, "tar", "-C", folder, "-xzf", "../released/testdata/989a685/log.tar.gz")
	command(t, "chown", "-R", fmt.Sprint(nobody), filepath.Join(folder, "log"))
	configure(fmt.Sprintf("dir: %s/log\nhttp: 127.0.0.1:0\n", folder))
	require.Contains(t, startUnit(t, unit)(), "schema migrated")

	command(t, "dpkg", "--purge", "outlog")
	require.NoFileExists(t, "/usr/bin/outlog")
	require.NoFileExists(t, "/etc/outlog.yaml")
	require.FileExists(t, filepath.Join(folder, "app.db.outlog", "outlog.db"))
}

// nobody is the user that has the application's file.
const nobody = 65534

// startApplication makes the table as the manual says, opens the file in WAL mode for the
// rest of the test, and returns a function that places an event.
func startApplication(t *testing.T, folder string) func(payload string) {
	t.Helper()
	sqlite := func() *exec.Cmd {
		cmd := exec.Command("sqlite3", "-bail", "app.db")
		cmd.Dir, cmd.Stdout, cmd.Stderr = folder, os.Stderr, os.Stderr
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: nobody, Gid: nobody}}
		return cmd
	}
	create := sqlite()
	create.Stdin = strings.NewReader("PRAGMA journal_mode = wal;\n" + command(t, "outlog", "init", filepath.Join(folder, "app.db")))
	require.NoError(t, create.Run())
	cmd := sqlite()
	in, err := cmd.StdinPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	t.Cleanup(func() {
		require.NoError(t, in.Close())
		defer time.AfterFunc(waitLimit, func() { _ = cmd.Process.Kill() }).Stop()
		require.NoError(t, cmd.Wait())
	})
	return func(payload string) {
		_, err := fmt.Fprintf(in, "INSERT INTO outbox (aggregate_type, aggregate_id, type, payload) VALUES ('order', '1', 'Placed', '%q');\n", payload)
		require.NoError(t, err)
	}
}

// startUnit runs a unit's command as its user, without capabilities or new privileges and
// with read-only system directories, and returns once it says that it is ready. The
// function stops it and returns its log.
func startUnit(t *testing.T, unit string) (stop func() string) {
	t.Helper()
	text, err := os.ReadFile(unit)
	require.NoError(t, err)
	start := regexp.MustCompile(`(?m)^ExecStart=(.*)$`).FindSubmatch(text)
	require.NotNil(t, start)
	socket := filepath.Join(t.TempDir(), "notify")
	manager, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: "@" + socket, Net: "unixgram"})
	require.NoError(t, err)
	defer manager.Close()
	require.NoError(t, manager.SetReadDeadline(time.Now().Add(waitLimit)))

	var log bytes.Buffer
	cmd := exec.CommandContext(t.Context(), "unshare", "--mount", "sh", "-ec",
		`for dir in /usr /etc /boot; do mount --bind $dir $dir; mount -o remount,bind,ro $dir; done
		cd /; exec setpriv --reuid `+fmt.Sprint(nobody)+` --regid `+fmt.Sprint(nobody)+` --clear-groups --no-new-privs --inh-caps=-all --bounding-set=-all `+string(start[1]))
	cmd.Env = []string{"PATH=/usr/sbin:/usr/bin:/sbin:/bin", "NOTIFY_SOCKET=@" + socket}
	cmd.Stdout, cmd.Stderr = &log, &log
	require.NoError(t, cmd.Start())
	ended := make(chan error, 1)
	go func() {
		ended <- cmd.Wait()
		_ = manager.SetReadDeadline(time.Unix(1, 0)) // nothing more will come
	}()
	state := make([]byte, 100)
	n, err := manager.Read(state)
	if err != nil {
		t.Fatalf("the service ended with %v before it was ready: %s", receive(t, ended), log.String())
	}
	require.Equal(t, "READY=1", string(state[:n]))
	return func() string {
		require.NoError(t, cmd.Process.Signal(syscall.SIGTERM))
		err := receive(t, ended)
		require.NoError(t, errors.Join(err), log.String())
		return log.String()
	}
}

// waitLimit bounds a wait that only the service ends.
const waitLimit = 2 * time.Minute

func receive[T any](t *testing.T, c <-chan T) (value T) {
	t.Helper()
	select {
	case value = <-c:
	case <-time.After(waitLimit):
		t.Fatal("the service took too long")
	}
	return value
}
