package appfile_test

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/internal/run/appfile"
	"outlog/internal/run/intake"
)

// application is another process with one connection to the fixture's file.
type application struct {
	t     *testing.T
	cmd   *exec.Cmd
	in    io.WriteCloser
	lines *bufio.Scanner
}

// startApplication connects an application with the options of an SQLite URI.
func (fixture *appFixture) startApplication(options string) *application {
	testkit.NeedsPrograms(fixture.t, "python3")
	a := &application{t: fixture.t, cmd: exec.CommandContext(fixture.t.Context(), "python3", "-c", `
import sqlite3, sys
c = sqlite3.connect("file:" + sys.argv[1], uri=True, timeout=60, isolation_level=None)
for line in sys.stdin:
    print(c.execute(line).fetchall(), flush=True)
c.close()
`, fixture.path+"?"+options)}
	var err error
	a.in, err = a.cmd.StdinPipe()
	require.NoError(fixture.t, err)
	out, err := a.cmd.StdoutPipe()
	require.NoError(fixture.t, err)
	a.lines, a.cmd.Stderr = bufio.NewScanner(out), os.Stderr
	require.NoError(fixture.t, a.cmd.Start())
	fixture.t.Cleanup(a.kill)
	return a
}

// exec runs statements, and returns the rows of the last as Python prints them.
func (a *application) exec(statements ...string) string {
	a.t.Helper()
	for _, s := range statements {
		_, err := fmt.Fprintln(a.in, s)
		require.NoError(a.t, err)
		require.True(a.t, a.lines.Scan(), s)
	}
	return a.lines.Text()
}

// close closes the connection, and ends the process.
func (a *application) close() {
	a.t.Helper()
	require.NoError(a.t, a.in.Close())
	require.NoError(a.t, a.cmd.Wait())
}

func (a *application) kill() {
	_ = a.cmd.Process.Kill()
	_ = a.cmd.Wait()
}

func insertOf(payload string) string {
	return `INSERT INTO outbox (aggregate_type, aggregate_id, type, payload) VALUES ('order', 1, 'T', ` + payload + `)`
}

// spill is a transaction that has written uncommitted pages to the file.
var spill = []string{`PRAGMA cache_size = 1`, `BEGIN`, insertOf(`'"uncommitted"'`), insertOf(`hex(zeroblob(300000))`)}

// TestOtherLocks: next to an application without the default locks, committed rows are read,
// uncommitted ones never are, and the file is not written.
func TestOtherLocks(t *testing.T) {
	t.Parallel()
	for _, options := range []string{"vfs=unix-dotfile", "nolock=1", "vfs=unix-none"} {
		t.Run(options, func(t *testing.T) {
			fixture := newAppFixture(t, ddl, `PRAGMA journal_mode = delete`)
			fixture.disconnect()
			file := fixture.newFile(appfile.Options{})
			defer file.Close()
			_, err := file.Follow(t.Context(), 1)
			require.NoError(t, err)

			// Committed rows are read.
			app := fixture.startApplication(options)
			app.exec(`BEGIN`, insertOf("1"), insertOf("2"))
			file.Changed()
			app.exec(`COMMIT`)
			batch, err := file.Follow(t.Context(), 1)
			require.NoError(t, err)
			require.Len(t, batch.Rows, 2)

			// They are not deleted.
			removed, _, err := file.Remove(t.Context(), []intake.RowRef{batch.Rows[0].Ref()})
			require.ErrorContains(t, err, "default locks")
			require.Zero(t, removed)

			// Uncommitted pages in the file are not read.
			app.exec(spill...)
			_, err = file.Follow(t.Context(), 1)
			require.ErrorIs(t, err, intake.ErrBusy)

			// The application can still commit its open transaction.
			require.NoError(t, file.Close())
			require.Equal(t, "[('ok',)]", app.exec(`COMMIT`, `PRAGMA integrity_check`), "its journal was left alone")
			require.Equal(t, "[(4,)]", app.exec(`SELECT count(*) FROM outbox`))
		})
	}
}

// TestWALWithoutLocks: the -wal of an application that takes no locks is read, and never moved
// into the file under it.
func TestWALWithoutLocks(t *testing.T) {
	t.Parallel()
	fixture := newAppFixture(t)
	fixture.disconnect()
	app := fixture.startApplication("vfs=unix-none")
	app.exec(`PRAGMA locking_mode = exclusive`)
	f := fixture.newFile(appfile.Options{})
	defer f.Close()
	for i := range 3 {
		app.exec(insertOf("1"))
		b, err := f.Follow(t.Context(), 1)
		require.NoError(t, err)
		require.Len(t, b.Rows, i+1)
	}
	require.NoError(t, f.Close())
	require.FileExists(t, fixture.path+"-wal")
}

// TestUnreadableFileIsReported: an exclusive lock and the journal of a crashed application are
// reported with their cause, and reading resumes by itself.
func TestUnreadableFileIsReported(t *testing.T) {
	testkit.OnlyInCI(t)
	t.Parallel()
	t.Run("exclusive", func(t *testing.T) {
		t.Parallel()
		fixture := newAppFixture(t)
		fixture.disconnect()
		in := fixture.intake(intake.Options{})
		require.NoError(t, in.Begin(t.Context()))
		fixture.run(in)
		app := fixture.startApplication("")
		app.exec(`PRAGMA locking_mode = exclusive`, insertOf("1"))
		fixture.eventually(func() bool { return strings.Contains(in.Status().Reason, "locking_mode") }, "the lock is reported")
		app.kill()
		fixture.eventually(func() bool { return in.Status().Imported == 1 && in.Status().State == intake.Following }, "the row is imported")
	})
	t.Run("crashed", func(t *testing.T) {
		t.Parallel()
		fixture := newAppFixture(t, ddl, `PRAGMA journal_mode = delete`, insertOf("1"))
		fixture.disconnect()
		app := fixture.startApplication("")
		app.exec(spill...)
		app.kill()
		in := fixture.intake(intake.Options{})
		require.NoError(t, in.Check(t.Context()))
		fixture.run(in)
		fixture.eventually(func() bool { return strings.Contains(in.Status().Reason, "must open the file first") }, "the journal is reported")
		require.FileExists(t, fixture.path+"-journal")
		fixture.startApplication("").exec(`SELECT count(*) FROM outbox`)
		fixture.eventually(func() bool { return in.Status().State == intake.Following }, "reading resumes")
		require.Equal(t, []string{"1"}, fixture.payloads())
	})
}

// TestRemovalLeavesReadersAlone: rows stay while a program reads, without a lock that would fail
// its next statement, and go once it has ended its transaction.
func TestRemovalLeavesReadersAlone(t *testing.T) {
	t.Parallel()
	for _, mode := range []string{"wal", "delete"} {
		fixture := newAppFixture(t, ddl, `PRAGMA journal_mode = `+mode, insertOf("1"))
		fixture.disconnect()
		f := fixture.newFile(appfile.Options{})
		b, err := f.Follow(t.Context(), 1)
		require.NoError(t, err)
		app := fixture.startApplication("")
		app.exec(`BEGIN IMMEDIATE`, insertOf("2"))
		f.Changed()
		app.exec(`COMMIT`, `BEGIN`, `SELECT count(*) FROM outbox`)
		rows := []intake.RowRef{b.Rows[0].Ref()}
		_, _, err = f.Remove(t.Context(), rows)
		require.ErrorContains(t, err, "always reading", mode)
		if mode == "delete" { // even a refused BEGIN EXCLUSIVE would lock writers out for a moment
			require.ErrorIs(t, f.RemoveInRollbackMode(t.Context(), rows), appfile.ErrFileInUse)
		}
		app.exec(`COMMIT`)
		n, _, err := f.Remove(t.Context(), rows)
		require.NoError(t, err, mode)
		require.Equal(t, 1, n, mode)
		require.NoError(t, f.Close())
	}
}

// TestTrimKeepsTheWALShort: deleting many rows next to an idle application does not grow its -wal
// beyond SQLite's usual 4 MiB.
func TestTrimKeepsTheWALShort(t *testing.T) {
	testkit.OnlyWhole(t)
	t.Parallel()
	fixture := newAppFixture(t, ddl, `WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 500)
		INSERT INTO outbox (aggregate_type, aggregate_id, type, payload) SELECT 'order', i, 'T', zeroblob(2500) FROM n`)
	fixture.disconnect()
	fixture.startApplication("").exec(`SELECT count(*) FROM outbox`)
	f := fixture.newFile(appfile.Options{Trim: true})
	b, err := f.Read(t.Context(), 1)
	require.NoError(t, err)
	for i := range b.Rows { // each commit writes three or four pages
		n, _, err := f.Remove(t.Context(), []intake.RowRef{b.Rows[i].Ref()})
		require.NoError(t, err)
		require.Equal(t, 1, n)
	}
	require.NoError(t, f.Close())
	info, err := os.Stat(fixture.path + "-wal")
	require.NoError(t, err)
	require.Less(t, info.Size(), int64(4500<<10))
}

// TestPathIsFollowed: the file is found again after its folder was replaced by a copy, and after a
// symbolic link was switched; one watcher serves all files.
func TestPathIsFollowed(t *testing.T) {
	fixture := newAppFixture(t)
	root := t.TempDir()
	release := func(name string) {
		require.NoError(t, os.Mkdir(filepath.Join(root, name), 0o700))
		fixture.exec(`VACUUM INTO ?`, filepath.Join(root, name, "app.db"))
		fixture.disconnect()
	}
	link := func(name string) {
		require.NoError(t, os.Symlink(name, filepath.Join(root, "next")))
		require.NoError(t, os.Rename(filepath.Join(root, "next"), filepath.Join(root, "current")))
	}
	release("1")
	link("1")
	fixture.path = filepath.Join(root, "current", "app.db")
	in := fixture.intake(intake.Options{})
	require.NoError(t, in.Begin(t.Context()))
	fixture.run(in)
	for i, deploy := range []func(){
		func() {},
		func() {
			release("copy")
			require.NoError(t, os.Rename(filepath.Join(root, "1"), filepath.Join(root, "old")))
			require.NoError(t, os.Rename(filepath.Join(root, "copy"), filepath.Join(root, "1")))
		},
		func() { release("2"); link("2") },
	} {
		deploy()
		fixture.connect()
		fixture.insertEvent(1, `{}`)
		fixture.eventually(func() bool { return in.Status().Imported == int64(i+1) && appfile.Watches(filepath.Dir(fixture.path)) }, "the row is imported, and its folder watched")
	}
	require.Contains(t, in.Status().Notices[0].Text, "now leads to")
}

// TestClaimEndsWhileCommandsStart: a child process shares every descriptor until it runs its program.
// The import at a stop opens the file again at once, while a target may start a command.
func TestClaimEndsWhileCommandsStart(t *testing.T) {
	testkit.NeedsPrograms(t, "true")
	fixture := newAppFixture(t)
	fixture.insertEvent(1, `{}`)
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		for range 100 {
			_ = exec.Command("true").Run()
		}
	}()
	defer func() { <-ended }()
	f := fixture.newFile(appfile.Options{})
	for {
		_, err := f.Read(t.Context(), 1)
		require.NoError(t, err)
		require.NoError(t, f.Close())
		select {
		case <-ended:
			return
		default:
		}
	}
}
