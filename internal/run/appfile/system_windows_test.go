package appfile_test

import (
	"database/sql"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/run/appfile"
	"outlog/internal/run/intake"
)

// TestRemovalNeedsLocksOnWindows: next to an application without the default locks, rows are read
// and the file is not written.
func TestRemovalNeedsLocksOnWindows(t *testing.T) {
	for mode, pragmas := range map[string]string{"delete": "PRAGMA journal_mode = delete", "wal": "PRAGMA locking_mode = exclusive"} {
		t.Run(mode, func(t *testing.T) {
			fixture := newAppFixture(t)
			fixture.disconnect()
			var err error
			fixture.app, err = sql.Open("sqlite", "file:"+fixture.path+"?vfs=win32-none&_pragma=locking_mode(exclusive)")
			require.NoError(t, err)
			fixture.app.SetMaxOpenConns(1)
			fixture.exec(pragmas)
			f := fixture.newFile(appfile.Options{})
			defer f.Close()
			fixture.insertEvent(1, `{}`)
			fixture.commitWithLockProof(f, `INSERT INTO outbox (aggregate_type, aggregate_id, type, payload) VALUES ('order', 2, 'OrderPlaced', '{}')`)
			b, err := f.Follow(t.Context(), 1)
			require.NoError(t, err)
			require.Len(t, b.Rows, 2)
			n, _, err := f.Remove(t.Context(), []intake.RowRef{b.Rows[0].Ref()})
			require.ErrorContains(t, err, "default locks")
			require.Zero(t, n)
		})
	}
}

// TestRemovalWaitsForAPauseOnWindows: rows stay in a file with a -wal while the application has
// written recently or is reading.
func TestRemovalWaitsForAPauseOnWindows(t *testing.T) {
	fixture := newAppFixture(t)
	fixture.insertEvent(1, `{}`)
	f := fixture.newFile(appfile.Options{})
	defer f.Close()
	b, err := f.Read(t.Context(), 1)
	require.NoError(t, err)
	remove := func() error {
		_, _, err := f.Remove(t.Context(), []intake.RowRef{b.Rows[0].Ref()})
		return err
	}
	t.Run("after a write", func(t *testing.T) {
		appfile.NeverIdle(t)
		require.ErrorIs(t, remove(), appfile.ErrFileInUse)
	})
	appfile.SkipPause(t)
	fixture.exec(`BEGIN; SELECT count(*) FROM outbox`)
	require.ErrorIs(t, remove(), appfile.ErrFileInUse)
	fixture.exec(`COMMIT`)
	require.NoError(t, remove())
}
