package appfile_test

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/internal/run/appfile"
)

// TestFileOfAnotherUser: a reader that is not the file's owner leaves it alone.
func TestFileOfAnotherUser(t *testing.T) {
	testkit.NeedsRoot(t)
	fixture := newAppFixture(t)
	fixture.insertEvent(1, `{}`)
	wal, err := os.ReadFile(fixture.path + "-wal")
	require.NoError(t, err)
	walWithoutCommit := wal[:100]
	fixture.disconnect()
	require.NoError(t, os.Chown(fixture.path, 4711, 4711))

	// A read of a closed file creates nothing.
	require.Len(t, fixture.readRows(appfile.Options{}), 1)
	require.False(t, exists(fixture.path+"-shm") || exists(fixture.path+"-wal"))

	// Otherwise root gives SQLite's files to the owner.
	require.NoError(t, os.WriteFile(fixture.path+"-wal", walWithoutCommit, 0o600))
	f := fixture.newFile(appfile.Options{})
	_, err = f.Read(t.Context(), 1)
	require.NoError(t, err)
	info, err := os.Stat(fixture.path + "-shm")
	require.NoError(t, err)
	require.Equal(t, uint32(4711), info.Sys().(*syscall.Stat_t).Uid)
	require.NoError(t, f.Close())
	require.NoError(t, errors.Join(os.Remove(fixture.path+"-wal"), os.Remove(fixture.path+"-shm")))

	// Another user is refused and leaves nothing.
	for _, dir := range []string{filepath.Dir(fixture.path), filepath.Dir(filepath.Dir(fixture.path))} {
		require.NoError(t, os.Chmod(dir, 0o777))
	}
	require.NoError(t, os.Chmod(fixture.path, 0o666))
	program := filepath.Join(filepath.Dir(fixture.path), "reader")
	self, err := os.ReadFile(os.Args[0])
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(program, self, 0o700))
	require.NoError(t, os.Chmod(program, 0o755)) // whatever the umask is
	cmd := exec.Command(program, "-test.run=^TestReadAsAnother$", "-test.v")
	cmd.Dir, cmd.Env = "/", append(os.Environ(), "OUTLOG_TEST_FILE="+fixture.path)
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: 4712, Gid: 4712}}
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, string(out))
	require.Contains(t, string(out), "another user")
	require.Contains(t, string(out), "the data directory to the application's user with `chown -R`")
	require.False(t, exists(fixture.path+"-shm"))
	fixture.connect()
}

// TestReadAsAnother runs as the other user in TestFileOfAnotherUser.
func TestReadAsAnother(t *testing.T) {
	path := os.Getenv("OUTLOG_TEST_FILE")
	if path == "" {
		testkit.RunsElsewhere(t, "run by TestFileOfAnotherUser")
	}
	f, err := appfile.New(appfile.Options{Path: path})
	require.NoError(t, err)
	_, err = f.Read(t.Context(), 1)
	require.ErrorIs(t, err, appfile.ErrWrongUser)
	t.Log(err)
}
