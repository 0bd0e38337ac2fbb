package appfile_test

import (
	"database/sql"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/platform"
	"outlog/internal/run/appfile"
	"outlog/internal/run/intake"
)

// connectAsReplica opens the file as the replica does, and runs statements, which may leave a transaction open.
func (fixture *appFixture) connectAsReplica(statements string) {
	_, endUse := platform.KeepDatabase(platform.RealPath(fixture.path))
	db, err := sql.Open("sqlite", platform.FileURI(fixture.path)+"?_pragma=busy_timeout(60000)")
	require.NoError(fixture.t, err)
	db.SetMaxOpenConns(1)
	fixture.t.Cleanup(func() {
		require.NoError(fixture.t, db.Close())
		endUse()
	})

	_, err = db.Exec(statements)
	require.NoError(fixture.t, err)
}

const beginRead = `BEGIN; SELECT count(*) FROM sqlite_schema`

func TestCheckShared(t *testing.T) {
	t.Parallel()
	newClosedFixture := func(t *testing.T) *appFixture {
		fixture := newAppFixture(t)
		fixture.disconnect()
		return fixture
	}

	t.Run("accepts a closed file", func(t *testing.T) {
		require.NoError(t, appfile.CheckShared(newClosedFixture(t).path, false))
	})

	t.Run("accepts an application with the default locks, also during a read of outlog", func(t *testing.T) {
		fixture := newClosedFixture(t)
		fixture.startApplication("").exec(`BEGIN`, insertOf("1"))
		require.NoError(t, appfile.CheckShared(fixture.path, false))

		defer fixture.beginOwnRead()()
		require.NoError(t, appfile.CheckShared(fixture.path, false))
	})

	t.Run("refuses a lock directory", func(t *testing.T) {
		fixture := newClosedFixture(t)
		require.NoError(t, os.Mkdir(fixture.path+".lock", 0o700))

		require.ErrorContains(t, appfile.CheckShared(fixture.path, false), ".lock directory")
	})

	t.Run("refuses an application without locks, also during a read of outlog", func(t *testing.T) {
		fixture := newClosedFixture(t)
		fixture.startApplication("vfs=unix-none").exec(`PRAGMA locking_mode = exclusive`, insertOf("1"))
		require.ErrorIs(t, appfile.CheckShared(fixture.path, false), intake.ErrLocksNotShared)

		defer fixture.beginOwnRead()()
		require.Error(t, appfile.CheckShared(fixture.path, false))
	})
}

func TestRemovalNextToTheReplica(t *testing.T) {
	t.Parallel()
	removeFirstRow := func(t *testing.T, fixture *appFixture) (deleted int, err error) {
		file := fixture.newFile(appfile.Options{})
		t.Cleanup(func() { require.NoError(t, file.Close()) })
		batch, err := file.Follow(t.Context(), 1)
		require.NoError(t, err)

		deleted, _, err = file.Remove(t.Context(), []intake.RowRef{batch.Rows[0].Ref()})
		return deleted, err
	}

	t.Run("keeps its read, also if the path has a link", func(t *testing.T) {
		fixture := newAppFixture(t)
		fixture.disconnect()
		link := filepath.Join(t.TempDir(), "link")
		require.NoError(t, os.Symlink(filepath.Dir(fixture.path), link))
		fixture.path = filepath.Join(link, filepath.Base(fixture.path))
		app := fixture.startApplication("")
		app.exec(insertOf("1"), insertOf("2"))
		fixture.connectAsReplica(beginRead)

		deleted, err := removeFirstRow(t, fixture)

		require.NoError(t, err)
		require.Equal(t, 1, deleted)
		require.True(t, app.isReadLocked())
	})

	for name, statements := range map[string]string{"read": beginRead, "write": `BEGIN IMMEDIATE`} {
		t.Run("does not take its "+name+" for the application's lock", func(t *testing.T) {
			fixture := newAppFixture(t)
			fixture.exec(insertOf("1"))
			fixture.exec(insertOf("2"))
			fixture.disconnect()
			fixture.connectAsReplica(statements)

			_, err := removeFirstRow(t, fixture)

			require.ErrorContains(t, err, "has not seen the application hold")
		})
	}
}
