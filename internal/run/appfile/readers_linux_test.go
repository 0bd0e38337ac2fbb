package appfile_test

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"outlog/internal/base/platform"
	"outlog/internal/dev/testkit"
	"outlog/internal/run/appfile"
	"outlog/internal/run/intake"
)

// SQLite has four read marks for readers of the -wal, which are locked at these bytes of the -shm.
const (
	walReadMarks     = 4
	firstWALMarkByte = 124
)

// removalFixture has a file with two rows, which an application has written.
type removalFixture struct {
	*appFixture
	file   *appfile.File
	writer *application
}

func newRemovalFixture(t *testing.T) *removalFixture {
	t.Parallel()
	f := &removalFixture{appFixture: newAppFixture(t)}
	f.disconnect()
	f.writer = f.startApplication("")
	f.writer.exec(insertOf("1"), insertOf("2"))

	f.file = f.newFile(appfile.Options{})
	t.Cleanup(func() { _ = f.file.Close() })
	return f
}

func (f *removalFixture) createLitestreamFolder() {
	require.NoError(f.t, os.Mkdir(platform.LitestreamFolder(f.path), 0o700))
}

func (f *removalFixture) beginRead() *application {
	reader := f.startApplication("")
	reader.exec(`BEGIN`, `SELECT count(*) FROM outbox`)
	return reader
}

// holdAllReadMarks begins one read for each mark. Each reads another commit, and none reads the latest.
func (f *removalFixture) holdAllReadMarks() (readers []*application) {
	for range walReadMarks {
		readers = append(readers, f.beginRead())
		f.writer.exec(insertOf("3"))
	}
	return readers
}

func (f *removalFixture) removeFirstRow() (deleted int, err error) {
	batch, err := f.file.Follow(f.t.Context(), 1)
	require.NoError(f.t, err)

	deleted, _, err = f.file.Remove(f.t.Context(), []intake.RowRef{batch.Rows[0].Ref()})
	return deleted, err
}

func TestRemovalNextToOtherReads(t *testing.T) {
	testkit.OnlyInCI(t)
	t.Run("waits for a read of the latest commit that shares an old mark", func(t *testing.T) {
		f := newRemovalFixture(t)
		earlier := f.holdAllReadMarks()
		reader := f.beginRead()
		for _, other := range earlier {
			other.exec(`COMMIT`)
		}

		_, err := f.removeFirstRow()

		require.ErrorIs(t, err, appfile.ErrFileInUse)
		reader.exec(insertOf("4"), `COMMIT`)
	})

	t.Run("next to Litestream, waits for a read of the latest commit", func(t *testing.T) {
		f := newRemovalFixture(t)
		f.createLitestreamFolder()
		f.beginRead()

		_, err := f.removeFirstRow()

		require.ErrorIs(t, err, appfile.ErrFileInUse)
	})

	t.Run("next to Litestream, waits while older reads hold all marks", func(t *testing.T) {
		f := newRemovalFixture(t)
		f.createLitestreamFolder()
		f.holdAllReadMarks()
		reader := f.beginRead()

		_, err := f.removeFirstRow()

		require.ErrorIs(t, err, appfile.ErrFileInUse)
		reader.exec(insertOf("4"), `COMMIT`)
	})

	t.Run("next to Litestream, waits for a reader that is about to update an old mark", func(t *testing.T) {
		f := newRemovalFixture(t)
		f.createLitestreamFolder()
		shm, err := os.OpenFile(f.path+"-shm", os.O_RDWR, 0)
		require.NoError(t, err)
		defer shm.Close()

		// The lock of an open file description conflicts with this process's own, as another program's would.
		exclusive := unix.Flock_t{Type: unix.F_WRLCK, Start: firstWALMarkByte, Len: 1}
		require.NoError(t, unix.FcntlFlock(shm.Fd(), unix.F_OFD_SETLK, &exclusive))
		f.writer.exec(insertOf("3"))

		_, err = f.removeFirstRow()

		require.ErrorIs(t, err, appfile.ErrFileInUse)
	})

	t.Run("next to Litestream, passes one read of an older commit", func(t *testing.T) {
		f := newRemovalFixture(t)
		f.createLitestreamFolder()
		f.beginRead()
		f.writer.exec(insertOf("3"))

		deleted, err := f.removeFirstRow()

		require.NoError(t, err)
		require.Equal(t, 1, deleted)
	})
}
