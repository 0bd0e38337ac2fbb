package appfile_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/platform"
	"outlog/internal/dev/testkit"
	"outlog/internal/run/appfile"
	"outlog/internal/run/intake"
)

// lateWakeCounter counts the changes that only a regular check has found.
type lateWakeCounter struct {
	*appfile.File
	lateWakes atomic.Int64
}

func (c *lateWakeCounter) Wait(ctx context.Context, observer intake.WaitObserver) {
	c.File.Wait(ctx, observer)
	timedOut := errors.Is(ctx.Err(), context.DeadlineExceeded)
	if c.WaitedForIdlePoll() || (timedOut && c.Changed()) {
		c.lateWakes.Add(1)
	}
}

// TestEveryCommitIsRead: each commit is read soon, although the system's notice comes
// before the commit is visible and nothing else happens afterwards.
func TestEveryCommitIsRead(t *testing.T) {
	for _, mode := range testkit.Sample([]string{"wal", "delete", "truncate", "persist"}) {
		t.Run(mode, func(t *testing.T) {
			fixture := newAppFixture(t)
			fixture.exec("PRAGMA journal_mode = " + mode)
			fixture.exec("PRAGMA synchronous = full")
			source := &lateWakeCounter{File: fixture.newFile(appfile.Options{})}
			in, err := intake.New(fixture.db, fixture.log.Engine(), source, intake.Options{From: intake.Beginning, Remove: new(false)})
			require.NoError(t, err)
			fixture.run(in)

			const commits int64 = 60
			for i := range commits {
				if i%20 == 0 { // the application closes the file now and then
					fixture.disconnect()
					fixture.connect()
				}
				fixture.insertEvent(i, `{}`)
				fixture.eventually(func() bool { return in.Status().Imported == i+1 }, "the commit is read")
			}
			require.Less(t, source.lateWakes.Load(), commits/2, "by notice and not by chance")
		})
	}
}

// TestReadIsSynced: rows are imported only when the application's commit is on the disk,
// whether or not the application synced it.
func TestReadIsSynced(t *testing.T) {
	for mode, want := range map[string][]string{"wal": {"app.db", "app.db-wal", "."}, "delete": {"app.db", "."}, "persist": {"app.db", "app.db-journal", "."}} {
		t.Run(mode, func(t *testing.T) {
			fixture := newAppFixture(t)
			fixture.exec("PRAGMA journal_mode = " + mode)
			fixture.insertEvent(1, `{}`)
			synced := appfile.RecordSyncs(t)
			in := fixture.intake(intake.Options{Remove: new(false)})
			stop := fixture.run(in)
			fixture.eventually(func() bool { return in.Status().Imported == 1 }, "the row is imported")
			stop()
			var names []string
			for _, name := range synced() {
				relative, err := filepath.Rel(filepath.Dir(platform.Resolve(fixture.path)), name)
				require.NoError(t, err)
				names = append(names, relative)
			}
			require.Equal(t, want, names)
		})
	}
}

// TestOnlyChangesAreSynced: in WAL mode the -wal is always synced, and the file and its folder
// whenever they may have changed since their last sync.
func TestOnlyChangesAreSynced(t *testing.T) {
	fixture := newAppFixture(t)
	f := fixture.newFile(appfile.Options{})
	defer f.Close()
	folder, recorded := filepath.Dir(fixture.path), appfile.RecordSyncs(t)
	synced := func() (names []string) {
		fixture.insertEvent(1, `{}`)
		before := len(recorded())
		require.NoError(t, f.Sync())
		for _, name := range recorded()[before:] {
			names = append(names, filepath.Base(name))
		}
		return names
	}
	const rest = 30 * time.Millisecond // longer than a step of file times
	all := []string{"app.db", "app.db-wal", filepath.Base(folder)}
	time.Sleep(rest)
	require.Equal(t, all, synced())
	require.Equal(t, all[1:2], synced(), "only the -wal has changed")
	fixture.exec(`PRAGMA wal_checkpoint(RESTART)`)
	time.Sleep(rest)
	require.Equal(t, all[:2], synced(), "a checkpoint has moved rows into the file")
	fixture.disconnect()
	fixture.connect()
	require.Equal(t, all, synced(), "the -wal is a new file")

	// On a file system that counts whole seconds, a write can leave the file's time as it is.
	require.NoError(t, os.Chtimes(fixture.path, time.Time{}, time.Now().Round(time.Second)))
	synced()
	require.Contains(t, synced(), "app.db", "its time is too recent to prove anything")
}
