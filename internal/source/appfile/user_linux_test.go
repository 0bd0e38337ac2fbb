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
	"outlog/internal/source/appfile"
)

// TestFileOfAnotherUser: a reader that is not the file's owner leaves it alone.
func TestFileOfAnotherUser(t *testing.T) {
	testkit.NeedsRoot(t)
	r := newRig(t)
	r.order(1, `{}`)
	r.disconnect()
	require.NoError(t, os.Chown(r.path, 4711, 4711))

	// A read of a closed file creates nothing.
	require.Len(t, r.read(appfile.Options{}), 1)
	require.False(t, exists(r.path+"-shm") || exists(r.path+"-wal"))

	// Otherwise root gives SQLite's files to the owner.
	require.NoError(t, os.WriteFile(r.path+"-wal", []byte("no frame"), 0o600))
	f := r.file(appfile.Options{})
	_, err := f.Read(t.Context(), 1)
	require.NoError(t, err)
	info, err := os.Stat(r.path + "-shm")
	require.NoError(t, err)
	require.Equal(t, uint32(4711), info.Sys().(*syscall.Stat_t).Uid)
	require.NoError(t, f.Close())
	require.NoError(t, errors.Join(os.Remove(r.path+"-wal"), os.Remove(r.path+"-shm")))

	// Another user is refused and leaves nothing.
	for _, dir := range []string{filepath.Dir(r.path), filepath.Dir(filepath.Dir(r.path))} {
		require.NoError(t, os.Chmod(dir, 0o777))
	}
	require.NoError(t, os.Chmod(r.path, 0o666))
	program := filepath.Join(filepath.Dir(r.path), "reader")
	self, err := os.ReadFile(os.Args[0])
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(program, self, 0o700))
	require.NoError(t, os.Chmod(program, 0o755)) // whatever the umask is
	cmd := exec.Command(program, "-test.run=^TestReadAsAnother$", "-test.v")
	cmd.Dir, cmd.Env = "/", append(os.Environ(), "OUTLOG_TEST_FILE="+r.path)
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: 4712, Gid: 4712}}
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, string(out))
	require.Contains(t, string(out), "another user")
	require.False(t, exists(r.path+"-shm"))
	r.connect()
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
