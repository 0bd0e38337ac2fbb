package store_test

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/store"
)

// TestReadOnlyFileSystem: a database that was closed, or copied with all of its
// files while it was in use, is read where nothing can be written; a copy that
// lacks one is refused.
func TestReadOnlyFileSystem(t *testing.T) {
	dir := t.TempDir()
	testkit.MountTmpfs(t, dir, "size=8m")
	path := filepath.Join(dir, "outlog.db")
	db, err := store.Open(t.Context(), store.Options{Path: path})
	require.NoError(t, err)
	write(t, db)
	copied := func(name string, suffixes ...string) string {
		to := filepath.Join(dir, name)
		for _, suffix := range suffixes {
			data, err := os.ReadFile(path + suffix)
			require.NoError(t, err)
			require.NoError(t, os.WriteFile(to+suffix, data, 0o600))
		}
		return to
	}
	used, torn := copied("used.db", "", "-wal", "-shm"), copied("torn.db", "", "-wal")
	require.NoError(t, db.Close())
	require.NoError(t, syscall.Mount("", dir, "", syscall.MS_REMOUNT|syscall.MS_RDONLY, ""))

	for _, p := range []string{path, used} {
		db, err := store.OpenReader(t.Context(), p)
		require.NoError(t, err)
		var n int
		require.NoError(t, db.Reader().QueryRow(`SELECT count(*) FROM x`).Scan(&n))
		require.Equal(t, 1, n)
		results, err := db.Verify(t.Context())
		require.NoError(t, err)
		require.NotEmpty(t, results)
		for _, r := range results {
			require.True(t, r.OK, "%s: %s", r.Name, r.Detail)
		}
		require.NoError(t, db.Backup(t.Context(), filepath.Join(t.TempDir(), "copy.db")), "a failing disk is mounted read-only: then it is wanted")
		w, err := db.WAL(t.Context())
		require.NoError(t, err)
		require.LessOrEqual(t, w.Pending, int64(0))
		_, err = store.Open(t.Context(), store.Options{Path: p})
		require.True(t, store.IsReadOnly(err), "%v", err)
		require.NoError(t, db.Close())
	}
	_, err = store.OpenReader(t.Context(), torn)
	require.ErrorIs(t, err, store.ErrReadOnlyFS)
}
