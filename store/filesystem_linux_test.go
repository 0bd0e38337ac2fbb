package store_test

import (
	"os"
	osexec "os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/store"
)

// TestFileWithSeveralNames: a new log is not begun where its -wal would be lost. A
// database that has one is opened, and the risk is named.
func TestFileWithSeveralNames(t *testing.T) {
	for name, add := range map[string]func(t *testing.T, path, other string){
		"hard link": func(t *testing.T, path, other string) { require.NoError(t, os.Link(path, other)) },
		"mount": func(t *testing.T, path, other string) {
			require.NoError(t, os.WriteFile(other, nil, 0o600))
			testkit.BindMount(t, path, other)
		},
	} {
		t.Run(name, func(t *testing.T) {
			path, other := filepath.Join(t.TempDir(), "a.db"), filepath.Join(t.TempDir(), "b c.db")
			require.NoError(t, os.WriteFile(path, nil, 0o600))
			add(t, path, other)
			_, err := store.Open(t.Context(), store.Options{Path: other})
			require.ErrorIs(t, err, store.ErrSeveralNames)

			require.NoError(t, os.WriteFile(path, database(t), 0o600))
			db, err := store.Open(t.Context(), store.Options{Path: other})
			require.NoError(t, err)
			defer db.Close()
			require.Len(t, db.Risks(), 1)
			require.ErrorIs(t, db.Risks()[0], store.ErrSeveralNames)
		})
	}
}

// TestFailedWriteIsAFullDiskOnlyIfItIs: SQLite has one error for a quota, a limit on the
// size of files, and a dying disk.
func TestFailedWriteIsAFullDiskOnlyIfItIs(t *testing.T) {
	// The limit is the whole process's, and would also break the log file that `go test` keeps of it.
	if os.Getenv("OUTLOG_TEST_CHILD") == "" {
		child := osexec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
		child.Env = append(os.Environ(), "OUTLOG_TEST_CHILD=1")
		out, err := child.CombinedOutput()
		require.NoError(t, err, "%s", out)
		return
	}
	db := open(t, store.Options{})
	was := syscall.Rlimit{}
	require.NoError(t, syscall.Getrlimit(syscall.RLIMIT_FSIZE, &was))
	require.NoError(t, syscall.Setrlimit(syscall.RLIMIT_FSIZE, &syscall.Rlimit{Cur: 1 << 10, Max: was.Max}))
	err := exec(t, db, `INSERT INTO t (v) VALUES (hex(zeroblob(100000)))`)
	require.NoError(t, syscall.Setrlimit(syscall.RLIMIT_FSIZE, &was))
	require.True(t, store.IsUnavailable(err), "%v", err)
	require.False(t, store.IsFull(err), "%v", err)
}

// TestFullFileSystem: it is recognised, whatever SQLite calls it.
func TestFullFileSystem(t *testing.T) {
	dir := t.TempDir()
	testkit.MountTmpfs(t, dir, "size=2m")
	db, err := store.Open(t.Context(), store.Options{Path: filepath.Join(dir, "outlog.db")})
	require.NoError(t, err)
	defer db.Close()
	require.NoError(t, exec(t, db, `CREATE TABLE x (a)`))
	require.True(t, store.IsFull(exec(t, db, `INSERT INTO x VALUES (zeroblob(4000000))`)))
	_, err = db.Trouble()
	require.True(t, store.IsFull(err), "%v", err)
}
