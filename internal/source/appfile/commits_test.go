package appfile_test

import (
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/source/appfile"
	"outlog/internal/source/intake"
)

// TestEveryCommitIsRead: each commit is read soon, although the system's notice comes
// before the commit is visible and nothing else happens afterwards.
func TestEveryCommitIsRead(t *testing.T) {
	for _, mode := range []string{"wal", "delete", "truncate", "persist"} {
		t.Run(mode, func(t *testing.T) {
			r := newRig(t)
			r.exec("PRAGMA journal_mode = " + mode)
			r.exec("PRAGMA synchronous = full")
			in := r.intake(intake.Options{Remove: new(false)})
			r.run(in)
			var lags []time.Duration
			for i := range int64(60) {
				if i%20 == 0 { // the application closes the file now and then
					r.disconnect()
					r.connect()
				}
				r.order(i, `{}`)
				committed := time.Now()
				r.eventually(func() bool { return in.Status().Taken == i+1 }, "the commit is read")
				lags = append(lags, time.Since(committed))
			}
			slices.Sort(lags)
			t.Logf("median %v, slowest %v", lags[30], lags[59])
			require.Less(t, lags[30], 100*time.Millisecond, "by notice and not by chance")
		})
	}
}

// TestReadIsSynced: rows are imported only when the application's commit is on the disk,
// whether or not the application synced it.
func TestReadIsSynced(t *testing.T) {
	for mode, want := range map[string][]string{"wal": {"app.db", "app.db-wal", "."}, "delete": {"app.db", "."}, "persist": {"app.db", "app.db-journal", "."}} {
		t.Run(mode, func(t *testing.T) {
			r := newRig(t)
			r.exec("PRAGMA journal_mode = " + mode)
			r.order(1, `{}`)
			synced := appfile.RecordSyncs(t)
			in := r.intake(intake.Options{Remove: new(false)})
			stop := r.run(in)
			r.eventually(func() bool { return in.Status().Taken == 1 }, "the row is imported")
			stop()
			var names []string
			for _, name := range synced() {
				relative, err := filepath.Rel(filepath.Dir(r.path), name)
				require.NoError(t, err)
				names = append(names, relative)
			}
			require.Equal(t, want, names)
		})
	}
}
