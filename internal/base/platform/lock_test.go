package platform_test

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gofrs/flock"
	"github.com/stretchr/testify/require"

	"outlog/internal/base/platform"
	"outlog/internal/dev/testkit"
)

// childFlag makes the test binary an owner of the database named after it.
const childFlag = "-own-database"

func TestMain(m *testing.M) {
	if len(os.Args) == 3 && os.Args[1] == childFlag {
		holdDatabase(os.Args[2])
	}
	os.Exit(m.Run())
}

// holdDatabase holds the database until its standard input ends, or it is killed.
func holdDatabase(dbPath string) {
	l, err := platform.Own(dbPath)
	if err == nil {
		err = l.SetAddress("127.0.0.1:4711")
	}
	fmt.Println("held", err)
	_, _ = io.Copy(io.Discard, os.Stdin)
	os.Exit(0)
}

// startOwner runs own in another process, and returns when it holds the lock.
func startOwner(t *testing.T, dbPath string) *exec.Cmd {
	exe, err := os.Executable()
	require.NoError(t, err)
	cmd := exec.Command(exe, childFlag, dbPath)
	_, err = cmd.StdinPipe() // ends with this process at the latest
	require.NoError(t, err)
	out, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() })
	said := make(chan string, 1)
	go func() {
		line, _ := bufio.NewReader(out).ReadString('\n') // after an error it is incomplete
		said <- line
	}()
	require.Equal(t, "held <nil>\n", testkit.Receive(t, said))
	return cmd
}

func kill(t *testing.T, cmd *exec.Cmd) {
	require.NoError(t, cmd.Process.Kill())
	require.Error(t, cmd.Wait())
}

func ownerOf(t *testing.T, db string) platform.Owner {
	owner, held, err := platform.OwnerOf(db)
	require.NoError(t, err)
	require.True(t, held)
	return owner
}

func TestSecondOwner(t *testing.T) {
	db := filepath.Join(t.TempDir(), "outlog.db")
	first, err := platform.Own(db)
	require.NoError(t, err)
	require.NoError(t, first.SetAddress("127.0.0.1:8080"))

	_, err = platform.Own(db)
	held := new(platform.OwnedError)
	require.ErrorAs(t, err, &held)
	require.Equal(t, ownerOf(t, db), held.Owner)
	require.Equal(t, os.Getpid(), held.Owner.PID)
	require.ErrorContains(t, err, fmt.Sprintf("in use by another process (pid %d, http://127.0.0.1:8080, since ", os.Getpid()))
	require.ErrorContains(t, err, "; stop it, or use another directory")

	require.NoError(t, first.Release())
	require.NoError(t, first.Release())
	require.Error(t, first.SetAddress("127.0.0.1:8080"))
	second, err := platform.Own(db)
	require.NoError(t, err)
	require.NoError(t, second.Release())
}

func TestSetAddress(t *testing.T) {
	db := filepath.Join(t.TempDir(), "outlog.db")
	l, err := platform.Own(db)
	require.NoError(t, err)
	defer l.Release()
	for _, address := range []string{"127.0.0.1:1", "http://127.0.0.1:1", "http://127.0.0.1:1/"} {
		require.NoError(t, l.SetAddress(address))
		require.Equal(t, "127.0.0.1:1", ownerOf(t, db).Address)
	}
	require.ErrorContains(t, l.SetAddress("https://127.0.0.1:1"), "use host:port")
	require.Equal(t, "127.0.0.1:1", ownerOf(t, db).Address)
	require.NoError(t, l.SetAddress(""))
	require.Empty(t, ownerOf(t, db).Address)
}

func TestMissingDirectory(t *testing.T) {
	_, err := platform.Own(filepath.Join(t.TempDir(), "none", "outlog.db"))
	require.ErrorIs(t, err, os.ErrNotExist)
}

func TestSymlink(t *testing.T) {
	dir := t.TempDir()
	link := filepath.Join(dir, "link")
	if err := os.Symlink(dir, link); err != nil {
		t.Skip(err) // needs a privilege on Windows
	}
	l, err := platform.Own(filepath.Join(link, "outlog.db"))
	require.NoError(t, err)
	_, err = platform.Own(filepath.Join(dir, "outlog.db"))
	require.ErrorAs(t, err, new(*platform.OwnedError))
	require.NoError(t, os.Symlink("outlog.db", filepath.Join(dir, "link.db"))) // to what is not there yet
	_, err = platform.Own(filepath.Join(link, "link.db"))
	require.ErrorAs(t, err, new(*platform.OwnedError))
	require.NoError(t, l.Release())
}

func TestSuccessorOfKilled(t *testing.T) {
	db := filepath.Join(t.TempDir(), "outlog.db")
	child := startOwner(t, db)
	owner, held, err := platform.OwnerOf(db)
	require.NoError(t, err)
	require.True(t, held)
	require.Equal(t, child.Process.Pid, owner.PID)
	require.Equal(t, "127.0.0.1:4711", owner.Address)
	_, err = platform.Own(db)
	require.ErrorAs(t, err, new(*platform.OwnedError))

	kill(t, child)
	_, held, err = platform.OwnerOf(db)
	require.NoError(t, err)
	require.False(t, held, "the owner file that the killed process left must not be believed")
	l, err := platform.Own(db)
	require.NoError(t, err)
	require.Empty(t, ownerOf(t, db).Address)
	require.NoError(t, l.Release())
}

func TestStandby(t *testing.T) {
	db := filepath.Join(t.TempDir(), "outlog.db")
	child := startOwner(t, db)

	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
	defer cancel()
	_, err := platform.WaitToOwn(ctx, db)
	require.ErrorIs(t, err, context.DeadlineExceeded)

	got := make(chan error, 1)
	go func() {
		l, err := platform.WaitToOwn(t.Context(), db)
		if err == nil {
			err = l.Release()
		}
		got <- err
	}()
	kill(t, child)
	require.NoError(t, testkit.Receive(t, got))
}

func TestOwnerOfDoesNotBlockOwn(t *testing.T) {
	db := filepath.Join(t.TempDir(), "outlog.db")
	_, held, err := platform.OwnerOf(db)
	require.NoError(t, err)
	require.False(t, held)
	entries, err := os.ReadDir(filepath.Dir(db))
	require.NoError(t, err)
	require.Empty(t, entries, "looking must not create files")

	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		for ctx.Err() == nil {
			if _, _, err := platform.OwnerOf(db); err != nil {
				t.Error(err)
			}
		}
	}()
	for range 50 {
		l, err := platform.Own(db)
		require.NoError(t, err)
		require.NoError(t, l.Release())
	}
	cancel()
	testkit.Receive(t, done)
}

// A busy machine can interrupt OwnerOf while it holds the shared lock.
func TestSlowProbeIsNoOwner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := filepath.Join(t.TempDir(), "outlog.db")
		probe := flock.New(db + ".lock")
		locked, err := probe.TryRLock()
		require.NoError(t, err)
		require.True(t, locked)
		closed := make(chan error, 1)
		time.AfterFunc(300*time.Millisecond, func() { closed <- probe.Close() })

		l, err := platform.Own(db)
		require.NoError(t, testkit.Receive(t, closed))
		require.NoError(t, err)
		require.NoError(t, l.Release())
	})
}

func TestFileModes(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("no permission bits")
	}
	db := filepath.Join(t.TempDir(), "outlog.db")
	l, err := platform.Own(db)
	require.NoError(t, err)
	for _, suffix := range []string{".lock", ".owner"} {
		st, err := os.Stat(db + suffix)
		require.NoError(t, err)
		require.Equal(t, os.FileMode(0o600), st.Mode(), suffix)
	}
	require.NoError(t, l.Release())
	_, err = os.Stat(db + ".owner")
	require.ErrorIs(t, err, os.ErrNotExist)
}

// TestWaitWithoutTime takes a free lock although its time is up: a busy machine
// must not make a free database look owned.
func TestWaitWithoutTime(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	l, err := platform.WaitToOwn(ctx, filepath.Join(t.TempDir(), "app.db"))
	require.NoError(t, err)
	require.NoError(t, l.Release())
}

// TestHardLink: SQLite would keep a second write-ahead log for the second name of a
// file, so its owner is one, and no other program opens the file by the other name.
func TestHardLink(t *testing.T) {
	db, other := filepath.Join(t.TempDir(), "outlog.db"), filepath.Join(t.TempDir(), "other.db")
	child := startOwner(t, db)
	if err := os.Link(db, other); err != nil {
		t.Skip(err)
	}
	_, err := platform.Own(other)
	require.ErrorIs(t, err, platform.ErrOwned)
	require.ErrorContains(t, err, "under another name")
	if platform.Linux {
		require.NoError(t, platform.CheckOtherNames(db))
		require.ErrorIs(t, platform.CheckOtherNames(other), platform.ErrOwned)
	}
	kill(t, child)
	l, err := platform.Own(other)
	require.NoError(t, err)
	require.NoError(t, platform.CheckOtherNames(other))
	require.NoError(t, l.Release())
	l, err = platform.Own(db)
	require.NoError(t, err)
	require.NoError(t, l.Release())
}
