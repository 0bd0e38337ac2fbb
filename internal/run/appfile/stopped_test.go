package appfile_test

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/internal/run/appfile"
	"outlog/internal/run/intake"
)

// TestBackupOverStoppedFile: after the application has stopped, its file is complete
// without -wal, and a backup that is copied over it is not undone.
func TestBackupOverStoppedFile(t *testing.T) {
	testkit.NeedsOwnLocksVisible(t)
	fixture := newAppFixture(t)
	in := fixture.intake(intake.Options{Remove: new(false)})
	fixture.run(in)
	fixture.insertEvent(1, `{"n":1}`)
	fixture.exec(`VACUUM INTO ?`, fixture.path+".backup")
	for range 50 {
		fixture.insertEvent(2, `{}`)
	}
	fixture.eventually(func() bool { return in.Status().Imported == 51 }, "all rows are taken")
	fixture.disconnect()
	fixture.eventually(func() bool { return !exists(fixture.path+"-wal") && !exists(fixture.path+"-shm") }, "no program has the file open any more")

	backup, err := os.ReadFile(fixture.path + ".backup")
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(fixture.path, backup, 0o600))
	fixture.connect()
	var rows int
	var sound string
	require.NoError(t, fixture.app.QueryRow(`SELECT count(*) FROM outbox`).Scan(&rows))
	require.NoError(t, fixture.app.QueryRow(`PRAGMA integrity_check`).Scan(&sound))
	require.Equal(t, 1, rows)
	require.Equal(t, "ok", sound)

	fixture.insertEvent(3, `{"n":3}`) // under a number that was taken before
	fixture.eventually(func() bool { return in.Status().Imported == 52 }, "the new row is taken")
	require.Contains(t, in.Status().Notices[0].Text, "was restored")
	require.Equal(t, `{"n":3}`, fixture.payloads()[51])
}

// TestFileIsLeftAlone: while nothing happens the file is neither open nor written.
func TestFileIsLeftAlone(t *testing.T) {
	fixture := newAppFixture(t)
	in := fixture.intake(intake.Options{})
	fixture.run(in)
	fixture.insertEvent(1, `{}`)
	fixture.eventually(func() bool { return in.Status().Imported == 1 }, "the row is taken")
	fixture.exec(`PRAGMA wal_checkpoint(TRUNCATE)`)
	fixture.eventually(func() bool { // which no other program may have open for this
		_, err := fixture.app.Exec(`PRAGMA journal_mode = delete`)
		return err == nil
	}, "the application can leave WAL mode")
}

// TestIdleFolderIsNotWritten: while nothing happens no file appears beside the
// application's, not even for a moment.
func TestIdleFolderIsNotWritten(t *testing.T) {
	testkit.NeedsOwnLocksVisible(t)
	fixture := newAppFixture(t)
	in := fixture.intake(intake.Options{})
	require.NoError(t, in.Begin(t.Context()))
	fixture.run(in)
	for range 3 {
		fixture.insertEvent(1, `{}`)
	}
	fixture.disconnect()
	fixture.eventually(func() bool { return in.Status().Removed == 2 }, "all but the newest row are deleted")
	fixture.eventually(func() bool {
		info, err := os.Stat(filepath.Dir(fixture.path))
		return err == nil && in.Status().Imported == 3 && !exists(fixture.path+"-shm") && time.Since(info.ModTime()) > 2*time.Second
	}, "the folder has not changed for a while")
	require.Equal(t, int64(2), in.Status().Removed, "the newest row stays")
}

// TestTrimAlongsideTheService: the command removes what the run has to leave, because a program
// always reads.
func TestTrimAlongsideTheService(t *testing.T) {
	t.Parallel()
	for _, mode := range []string{"wal", "delete"} {
		t.Run(mode, func(t *testing.T) {
			fixture := newAppFixture(t)
			fixture.exec("PRAGMA journal_mode = " + mode)
			in := fixture.intake(intake.Options{Remove: new(false)})
			fixture.run(in)
			for range 700 {
				fixture.insertEvent(1, `{}`)
			}
			fixture.eventually(func() bool { return in.Status().Imported == 700 }, "all rows are taken")
			known, err := intake.KnownSources(t.Context(), fixture.db)
			require.NoError(t, err)
			file := fixture.newFile(appfile.Options{Trim: true})
			proof, err := intake.Prove(t.Context(), fixture.db)
			require.NoError(t, err)
			n, err := intake.Trim(t.Context(), fixture.db, known[0], file, proof)
			require.NoError(t, file.Close())
			require.NoError(t, err)
			require.Equal(t, int64(699), n)
			fixture.insertEvent(1, `{}`)
			fixture.eventually(func() bool { return in.Status().Imported == 701 }, "the import continues")
			require.Empty(t, in.Status().Notices, "it has found its place")
		})
	}
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}
