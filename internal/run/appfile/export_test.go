package appfile

import (
	"context"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"outlog/internal/base/platform"
	"outlog/internal/run/intake"
)

// RecordSyncs makes the returned function name the files that were synced, in order.
func RecordSyncs(t *testing.T) func() []string {
	var names []string
	before := syncCalls
	t.Cleanup(func() { syncCalls = before })
	syncCalls.data = func(f *os.File) error { names = append(names, f.Name()); return before.data(f) }
	syncCalls.dir = func(dir string) error { names = append(names, dir); return before.dir(dir) }
	return func() []string { return names }
}

// NeverIdle makes every application count as active, however slowly the test runs.
func NeverIdle(t *testing.T) {
	before := appIdleAfter
	t.Cleanup(func() { appIdleAfter = before })
	appIdleAfter = time.Hour
}

// SkipPause lets a removal follow a write at once on Windows too.
func SkipPause(t *testing.T) {
	if before := appIdleAfter; removalNeedsIdleApp {
		t.Cleanup(func() { appIdleAfter = before })
		appIdleAfter = -1
	}
}

// ErrFileInUse is the reason for a removal that did not try to lock the file.
var ErrFileInUse = errFileInUse

// RemoveInRollbackMode is one try to delete rows from a file with a rollback journal.
func (f *File) RemoveInRollbackMode(ctx context.Context, rows []intake.RowRef) error {
	return f.withWriteConnection(ctx, func() error {
		remove, err := f.prepareRemoval(ctx)
		if err == nil {
			_, _, err = remove(ctx, rows)
		}
		return err
	})
}

// Watches reports whether the process's watcher has a subscriber for the folder that is now at a path.
func Watches(folder string) bool {
	sharedWatcher.Lock()
	defer sharedWatcher.Unlock()
	path := platform.Resolve(filepath.Join(folder, "app.db"))
	ofFile := slices.Collect(maps.Keys(subscriptions.byKey[registryKey(path)])) // they change only under the watcher's lock too
	return slices.ContainsFunc(ofFile, func(n *subscription) bool { return n.isWatching(path) }) && slices.Contains(sharedWatcher.WatchList(), filepath.Dir(path))
}

// WaitedForIdlePoll reports whether only the poll of an idle file, every five seconds, found the
// change that ended the last Wait.
func (f *follower) WaitedForIdlePoll() bool { return f.schedule.missedNotification }

// SlowPollWindow is how long a file is polled after a write whose lock cannot be seen.
const SlowPollWindow = slowPollWindow

// LongProofWindow is how long a lock proof survives a missed lock.
const LongProofWindow = longProofWindow
