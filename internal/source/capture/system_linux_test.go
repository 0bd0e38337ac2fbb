package capture

import (
	"context"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"outlog/internal/dev/testkit"
	"outlog/internal/source/appfile"
	"outlog/internal/source/capturestate"
)

// TestScanKeepsTheLocks of this process, which the system drops when any descriptor of a file is closed.
// outlog needs those on -shm only during a read.
func TestScanKeepsTheLocks(t *testing.T) {
	r := newRig(t, people(300))
	r.start()
	file, err := os.Open(r.path)
	require.NoError(t, err)
	defer file.Close()
	index, err := os.Open(r.path + "-shm")
	require.NoError(t, err)
	defer index.Close()
	lock := unix.Flock_t{Type: unix.F_RDLCK, Start: 1 << 20, Len: 1}
	requireLocked := func(f *os.File) {
		probe := unix.Flock_t{Type: unix.F_WRLCK, Start: lock.Start, Len: 1}
		require.NoError(t, unix.FcntlFlock(f.Fd(), unix.F_OFD_GETLK, &probe))
		require.EqualValues(t, unix.F_RDLCK, probe.Type, f.Name())
	}
	require.NoError(t, unix.FcntlFlock(file.Fd(), unix.F_SETLK, &lock))
	reads := 0
	table := r.table()
	readWAL := table.beforePageRead
	table.beforePageRead = func(ctx context.Context, at appfile.Snapshot) error {
		reads++
		require.NoError(t, unix.FcntlFlock(index.Fd(), unix.F_SETLK, &lock))
		defer requireLocked(index)
		return readWAL(ctx, at)
	}
	require.Len(t, r.scan(`UPDATE t SET name = '' WHERE id = 1; PRAGMA wal_checkpoint(TRUNCATE); UPDATE t SET name = '' WHERE id = 300`), 2)
	require.Positive(t, reads)
	requireLocked(file)
}

// TestReadOnlyMount has a file whose application is stopped.
func TestReadOnlyMount(t *testing.T) {
	for _, journal := range []string{"wal", "delete"} {
		r := newRigOf(t, format{pageSize: 512, encoding: "UTF-8", journal: journal}, people(100))
		require.NoError(t, r.app.Close())
		writable, mount := r.path, t.TempDir()
		testkit.BindMount(t, filepath.Dir(r.path), mount)
		require.NoError(t, unix.Mount("", mount, "", unix.MS_BIND|unix.MS_REMOUNT|unix.MS_RDONLY, ""))
		readOnly := filepath.Join(mount, "app.db")
		r.path = readOnly
		r.start()
		second := r.reader()
		_, err := Measure(t.Context(), second, r.spec, nil, capturestate.Record{})
		require.ErrorContains(t, err, "another outlog process")
		require.NoError(t, second.Close())

		r.path = writable
		r.connect()
		r.exec(`UPDATE t SET name = '' WHERE id = 7`)
		require.NoError(t, r.app.Close())
		require.Equal(t, []string{"updated 7"}, r.changes())
	}
}
