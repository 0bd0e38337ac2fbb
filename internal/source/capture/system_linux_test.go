package capture

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"outlog/internal/source/captured"
)

// TestScanKeepsTheLocks of this process, which the system drops when any descriptor of a file is closed.
func TestScanKeepsTheLocks(t *testing.T) {
	r := newRig(t, people(300))
	r.start()
	var files []*os.File
	lock := unix.Flock_t{Type: unix.F_RDLCK, Start: 1 << 20, Len: 1}
	for _, suffix := range []string{"", "-shm"} {
		f, err := os.Open(r.path + suffix)
		require.NoError(t, err)
		defer f.Close()
		require.NoError(t, unix.FcntlFlock(f.Fd(), unix.F_SETLK, &lock))
		files = append(files, f)
	}
	require.Len(t, r.scan(`UPDATE t SET name = '' WHERE id = 1; PRAGMA wal_checkpoint(TRUNCATE); UPDATE t SET name = '' WHERE id = 300`), 2)
	for _, f := range files {
		probe := unix.Flock_t{Type: unix.F_WRLCK, Start: lock.Start, Len: 1}
		require.NoError(t, unix.FcntlFlock(f.Fd(), unix.F_OFD_GETLK, &probe))
		require.EqualValues(t, unix.F_RDLCK, probe.Type, f.Name())
	}
}

// TestReadOnlyMount has a file whose application is stopped.
func TestReadOnlyMount(t *testing.T) {
	for _, journal := range []string{"wal", "delete"} {
		r := newRigOf(t, format{pageSize: 512, encoding: "UTF-8", journal: journal}, people(100))
		require.NoError(t, r.app.Close())
		writable, mount := r.path, t.TempDir()
		if err := unix.Mount(filepath.Dir(r.path), mount, "", unix.MS_BIND, ""); err != nil {
			t.Skip("needs the right to mount: ", err)
		}
		t.Cleanup(func() { require.NoError(t, unix.Unmount(mount, unix.MNT_DETACH)) })
		require.NoError(t, unix.Mount("", mount, "", unix.MS_BIND|unix.MS_REMOUNT|unix.MS_RDONLY, ""))
		readOnly := filepath.Join(mount, "app.db")
		r.path = readOnly
		r.start()
		second := r.reader()
		_, err := Measure(t.Context(), second, r.spec, nil, captured.Record{})
		require.ErrorContains(t, err, "another outlog process")
		require.NoError(t, second.Close())

		r.path = writable
		r.connect()
		r.exec(`UPDATE t SET name = '' WHERE id = 7`)
		require.NoError(t, r.app.Close())
		require.Equal(t, []string{"updated 7"}, r.changes())
	}
}
