package standalone

import (
	"bytes"
	"context"
	"errors"
	"io/fs"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"outlog/internal/base/platform"
	"outlog/internal/cli"
	"outlog/internal/cli/status"
	"outlog/internal/dev/chaos"
	"outlog/internal/dev/testkit"
	"outlog/internal/health"
	"outlog/internal/run/installation"
	"outlog/store"
)

// createUsedDir makes a data directory in which a service has handled orders, and has
// been killed; while it runs, look is called.
func createUsedDir(t *testing.T, dir string, look func(base string)) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testkit.Limit)
	defer cancel()
	s := chaos.NewServer(dir)
	s.Name = "outlog" // not the test
	require.NoError(t, s.Start(ctx))
	defer s.Kill()
	placeOne(t, s.Address(), http.StatusCreated)
	require.NoError(t, chaos.AwaitCaughtUp(ctx, dir, time.Hour)) // only the end of ctx is an error
	look(s.Address())
}

// TestFileModes: only the owner can read a data directory, even with a permissive umask.
func TestFileModes(t *testing.T) {
	defer syscall.Umask(syscall.Umask(0))
	root := t.TempDir()
	dir := filepath.Join(root, "data")
	createUsedDir(t, dir, func(string) {
		require.Eventually(t, func() bool {
			modes := map[os.FileMode]int{}
			require.NoError(t, filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
				if errors.Is(err, fs.ErrNotExist) { // a newly written one
					return nil
				}
				require.NoError(t, err)
				info, err := d.Info()
				if errors.Is(err, fs.ErrNotExist) {
					return nil
				}
				require.NoError(t, err)
				modes[info.Mode()]++
				return nil
			}))
			require.Subset(t, []os.FileMode{0o600, os.ModeDir | 0o700}, slices.Collect(maps.Keys(modes)))
			return modes[0o600] >= 8 && modes[os.ModeDir|0o700] > 5
		}, testkit.Limit, 10*time.Millisecond, "database, lock, stream")
	})
}

// TestReadOnlyDirectory: every command that only looks works where nothing can
// be written, after an orderly stop and after a kill; those that change
// something say that they cannot.
func TestReadOnlyDirectory(t *testing.T) {
	testkit.NeedsRoot(t)
	for _, killed := range []bool{true, false} {
		dir := filepath.Join(t.TempDir(), "data")
		mountSmall(t, dir, "size=512m")
		createUsedDir(t, dir, func(string) {})
		if !killed {
			require.Zero(t, run(t.Context(), []string{"pause", "inventory", "--dir", dir}, cli.Output{Out: t.Output(), Err: t.Output()})) // the last to close it
			require.NoFileExists(t, filepath.Join(dir, "outlog.db-shm"))
		}
		require.NoError(t, syscall.Mount("", dir, "", syscall.MS_REMOUNT|syscall.MS_RDONLY, ""))
		for _, args := range [][]string{
			{"status"}, {"events", "--payload"}, {"deliveries", "--state", "dead"}, {"targets", "list"}, {"verify", "--no-stream"},
		} {
			require.Zero(t, run(t.Context(), append(args, "--dir", dir), cli.Output{Out: t.Output(), Err: t.Output()}), "killed %v: %s", killed, args)
		}
		var refusal bytes.Buffer
		require.NotZero(t, run(t.Context(), []string{"resume", "notifications", "--dir", dir}, cli.Output{Out: t.Output(), Err: &refusal}))
		require.Contains(t, refusal.String(), health.AdviceReadOnly)
		var examined bytes.Buffer
		require.Equal(t, cli.ExitFailed, run(t.Context(), []string{"doctor", "--dir", dir}, cli.Output{Out: &examined, Err: t.Output()}))
		require.Contains(t, examined.String(), health.SymptomReadOnly)
		require.Regexp(t, `file system +tmpfs`, examined.String())
		_, owned, err := platform.OwnerOf(filepath.Join(dir, "outlog.db"))
		require.NoError(t, err)
		require.False(t, owned)
	}
}

// TestBackupNeedsFreeSpace: it is refused before it fills the disk that it goes to.
func TestBackupNeedsFreeSpace(t *testing.T) {
	testkit.NeedsRoot(t)
	dir, to := t.TempDir(), filepath.Join(t.TempDir(), "small")
	createUsedDir(t, dir, func(string) {})
	mountSmall(t, to, "size=32k")
	var said bytes.Buffer
	require.Equal(t, cli.ExitFailed, run(t.Context(), []string{"backup", to, "--dir", dir}, cli.Output{Out: t.Output(), Err: &said}))
	require.Regexp(t, `small has 32\.0 KiB free, the backup needs \d+ KiB`, said.String())
	left, err := os.ReadDir(to)
	require.NoError(t, err)
	require.Empty(t, left)
}

// TestWritersRespectExternalCheckpoint: a command moves nothing into the database file, however
// much it writes, if the running service leaves checkpoints to another program.
func TestWritersRespectExternalCheckpoint(t *testing.T) {
	dir := t.TempDir()
	d := Program().DataDir(dir)
	createUsedDir(t, dir, func(string) {})
	written := func() int64 {
		db, err := d.Log().OpenWriter(t.Context())
		require.NoError(t, err)
		defer db.Close()
		for range 20 {
			require.NoError(t, db.Update(t.Context(), func(tx *store.Tx) error {
				_, err := tx.ExecContext(t.Context(), `CREATE TABLE IF NOT EXISTS filler (b BLOB)`)
				if err == nil {
					_, err = tx.ExecContext(t.Context(), `INSERT INTO filler VALUES (zeroblob(500000))`)
				}
				return err
			}))
		}
		w, err := db.WAL(t.Context())
		require.NoError(t, err)
		return w.Pending
	}
	const all = 20 * 500_000
	require.Less(t, written(), int64(all), "alone it does what it must")
	l, err := platform.Own(d.Log().Database())
	require.NoError(t, err)
	defer l.Release()
	require.Less(t, written(), int64(all), "an idle service would let the write-ahead log grow")
	l.SetExternalCheckpoint()
	require.GreaterOrEqual(t, written(), int64(all))
}

// TestFilesOfAnotherUser: root does not take the stream away from the service, and a user
// without access to the stream still gets the other results.
func TestFilesOfAnotherUser(t *testing.T) {
	testkit.NeedsRoot(t)
	const nobody = 65534
	enterWorkingDir(t, func(dir string) { createSettledDir(t, dir) })
	require.NoError(t, os.Chown("data/outlog.db", nobody, nobody))
	for _, command := range []string{"verify --stream", "reconcile", "reconcile --dry-run"} {
		requireRefused(t, cli.ExitFailed, command+" --dir data", "sudo -u ")
	}
	require.NoError(t, os.Mkdir("data/jetstream", 0o700))
	require.NoError(t, os.Chown("data", nobody, nobody))
	require.NoError(t, os.Chmod(".", 0o755)) // whatever the umask is
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	_, err := unix.SetfsuidRetUid(nobody) // of this thread
	require.NoError(t, err)
	s, err := status.SizesOf(installation.Log("data"))
	_, back := unix.SetfsuidRetUid(0)
	require.NoError(t, errors.Join(err, back))
	require.Positive(t, s.Database)
	require.EqualValues(t, -1, s.Stream)
}
