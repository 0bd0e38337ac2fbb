//go:build !asmacos

package store_test

import (
	"database/sql"
	"io"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"outlog/store"
)

// TestLocksOutliveAClose: a program has a pool of its own on the file before it opens
// the store, and reads the file by hand. Other programs still see that it is in use:
// otherwise the last of them to close it would delete the write-ahead log.
func TestLocksOutliveAClose(t *testing.T) {
	path := filepath.Join(t.TempDir(), "app.db")
	pool, err := sql.Open("sqlite", path)
	require.NoError(t, err)
	defer pool.Close()
	_, err = pool.Exec(`PRAGMA journal_mode = WAL; CREATE TABLE mine (a)`)
	require.NoError(t, err)
	db, err := store.Open(t.Context(), store.Options{Path: path})
	require.NoError(t, err)
	defer db.Close()
	_, err = os.ReadFile(path)
	require.NoError(t, err)

	f, err := os.Open(path)
	require.NoError(t, err)
	defer f.Close()
	const sharedLocks = 0x40000002 // the 510 bytes that SQLite's connections lock
	held := unix.Flock_t{Type: unix.F_WRLCK, Whence: io.SeekStart, Start: sharedLocks, Len: 510}
	require.NoError(t, unix.FcntlFlock(f.Fd(), unix.F_OFD_GETLK, &held))
	require.EqualValues(t, unix.F_RDLCK, held.Type)
}
