package capture

import (
	"context"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"outlog/internal/admin/capturestate"
	"outlog/internal/dev/testkit"
	"outlog/internal/run/appfile"
)

// TestScanKeepsTheLocks of this process, which the system drops when any descriptor of a file is closed.
// outlog needs those on -shm only during a read.
func TestScanKeepsTheLocks(t *testing.T) {
	fixture := newCaptureFixture(t, peopleTable(300))
	fixture.start()
	file, err := os.Open(fixture.path)
	require.NoError(t, err)
	defer file.Close()
	index, err := os.Open(fixture.path + "-shm")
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
	table := fixture.table()
	readWAL := table.beforePageRead
	table.beforePageRead = func(ctx context.Context, at appfile.Snapshot) error {
		reads++
		require.NoError(t, unix.FcntlFlock(index.Fd(), unix.F_SETLK, &lock))
		defer requireLocked(index)
		return readWAL(ctx, at)
	}
	require.Len(t, fixture.scan(`UPDATE t SET name = '' WHERE id = 1; PRAGMA wal_checkpoint(TRUNCATE); UPDATE t SET name = '' WHERE id = 300`), 2)
	require.Positive(t, reads)
	requireLocked(file)
}

// TestReadOnlyMount has a file whose application is stopped.
func TestReadOnlyMount(t *testing.T) {
	for _, journal := range []string{"wal", "delete"} {
		f := newFixtureWithFormat(t, format{pageSize: 512, encoding: "UTF-8", journal: journal}, peopleTable(100))
		require.NoError(t, f.app.Close())
		writable, mount := f.path, t.TempDir()
		testkit.BindMount(t, filepath.Dir(f.path), mount)
		require.NoError(t, unix.Mount("", mount, "", unix.MS_BIND|unix.MS_REMOUNT|unix.MS_RDONLY, ""))
		readOnly := filepath.Join(mount, "app.db")
		f.path = readOnly
		f.start()
		second := f.reader()
		_, err := Measure(t.Context(), second, f.spec, nil, capturestate.Record{})
		require.ErrorContains(t, err, "another outlog process")
		require.NoError(t, second.Close())

		f.path = writable
		f.connect()
		f.exec(`UPDATE t SET name = '' WHERE id = 7`)
		require.NoError(t, f.app.Close())
		require.Equal(t, []string{"updated 7"}, f.changes())
	}
}
