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

// Closing any descriptor of a file drops the process's POSIX locks on it. The store's locks must
// survive that, or another program would consider the file unused and delete its WAL.
func TestLocksOutliveAClose(t *testing.T) {
	path := filepath.Join(t.TempDir(), "app.db")
	pool, err := sql.Open("sqlite", path)
	require.NoError(t, err)
	defer pool.Close()
	mustExec(t, pool, `PRAGMA journal_mode = WAL; CREATE TABLE mine (a)`)
	db := mustOpen(t, store.Options{Path: path})
	defer db.Close()

	readFile(t, path) // opens and closes a descriptor

	f, err := os.Open(path)
	require.NoError(t, err)
	defer f.Close()
	const sharedLocks = 0x40000002 // the 510 bytes that SQLite's connections lock
	held := unix.Flock_t{Type: unix.F_WRLCK, Whence: io.SeekStart, Start: sharedLocks, Len: 510}
	require.NoError(t, unix.FcntlFlock(f.Fd(), unix.F_OFD_GETLK, &held))
	require.EqualValues(t, unix.F_RDLCK, held.Type)
}
