package appfile_test

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/internal/source/appfile"
	"outlog/internal/source/intake"
)

// TestBackupOverStoppedFile: after the application has stopped, its file is complete
// without -wal, and a backup that is copied over it is not undone.
func TestBackupOverStoppedFile(t *testing.T) {
	testkit.NeedsOwnLocksVisible(t)
	r := newRig(t)
	in := r.intake(intake.Options{Remove: new(false)})
	r.run(in)
	r.order(1, `{"n":1}`)
	r.exec(`VACUUM INTO ?`, r.path+".backup")
	for range 50 {
		r.order(2, `{}`)
	}
	r.eventually(func() bool { return in.Status().Imported == 51 }, "all rows are taken")
	r.disconnect()
	r.eventually(func() bool { return !exists(r.path+"-wal") && !exists(r.path+"-shm") }, "no program has the file open any more")

	backup, err := os.ReadFile(r.path + ".backup")
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(r.path, backup, 0o600))
	r.connect()
	var rows int
	var sound string
	require.NoError(t, r.app.QueryRow(`SELECT count(*) FROM outbox`).Scan(&rows))
	require.NoError(t, r.app.QueryRow(`PRAGMA integrity_check`).Scan(&sound))
	require.Equal(t, 1, rows)
	require.Equal(t, "ok", sound)

	r.order(3, `{"n":3}`) // under a number that was taken before
	r.eventually(func() bool { return in.Status().Imported == 52 }, "the new row is taken")
	require.Contains(t, in.Status().Notices[0].Text, "was restored")
	require.Equal(t, `{"n":3}`, r.payloads()[51])
}

// TestFileIsLeftAlone: while nothing happens the file is neither open nor written.
func TestFileIsLeftAlone(t *testing.T) {
	r := newRig(t)
	in := r.intake(intake.Options{})
	r.run(in)
	r.order(1, `{}`)
	r.eventually(func() bool { return in.Status().Imported == 1 }, "the row is taken")
	r.exec(`PRAGMA wal_checkpoint(TRUNCATE)`)
	r.eventually(func() bool { // which no other program may have open for this
		_, err := r.app.Exec(`PRAGMA journal_mode = delete`)
		return err == nil
	}, "the application can leave WAL mode")
}

// TestIdleFolderIsNotWritten: while nothing happens no file appears beside the
// application's, not even for a moment.
func TestIdleFolderIsNotWritten(t *testing.T) {
	testkit.NeedsOwnLocksVisible(t)
	r := newRig(t)
	in := r.intake(intake.Options{})
	require.NoError(t, in.Begin(t.Context()))
	r.run(in)
	for range 3 {
		r.order(1, `{}`)
	}
	r.disconnect()
	r.eventually(func() bool { return in.Status().Removed == 2 }, "all but the newest row are deleted")
	r.eventually(func() bool {
		info, err := os.Stat(filepath.Dir(r.path))
		return err == nil && in.Status().Imported == 3 && !exists(r.path+"-shm") && time.Since(info.ModTime()) > 2*time.Second
	}, "the folder has not changed for a while")
	require.Equal(t, int64(2), in.Status().Removed, "the newest row stays")
}

// TestTrimAlongsideTheService: the command removes what the run has to leave, because a program
// always reads.
func TestTrimAlongsideTheService(t *testing.T) {
	t.Parallel()
	for _, mode := range []string{"wal", "delete"} {
		t.Run(mode, func(t *testing.T) {
			r := newRig(t)
			r.exec("PRAGMA journal_mode = " + mode)
			in := r.intake(intake.Options{Remove: new(false)})
			r.run(in)
			for range 700 {
				r.order(1, `{}`)
			}
			r.eventually(func() bool { return in.Status().Imported == 700 }, "all rows are taken")
			known, err := intake.KnownSources(t.Context(), r.db)
			require.NoError(t, err)
			file := r.file(appfile.Options{Trim: true})
			proof, err := intake.Prove(t.Context(), r.db)
			require.NoError(t, err)
			n, err := intake.Trim(t.Context(), r.db, known[0], file, proof)
			require.NoError(t, file.Close())
			require.NoError(t, err)
			require.Equal(t, int64(699), n)
			r.order(1, `{}`)
			r.eventually(func() bool { return in.Status().Imported == 701 }, "the import continues")
			require.Empty(t, in.Status().Notices, "it has found its place")
		})
	}
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}
