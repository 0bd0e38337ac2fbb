//go:build !asmacos

package store_test

import (
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/store"
)

// TestIdleStoreNoticesCommits: without writes Run does not poll, and still wakes
// the subscribers when another program commits, whether just before or after Run
// asks the kernel for notifications.
func TestIdleStoreNoticesCommits(t *testing.T) {
	var db *store.DB
	opened := make(chan struct{})
	store.StopPollingWhenIdle(t, func() {
		<-opened
		other, err := store.OpenOutsider(db.Path(), time.Second)
		require.NoError(t, err)
		defer other.Close()
		_, err = other.Exec(`CREATE TABLE IF NOT EXISTS x (n); INSERT INTO x VALUES (1)`)
		require.NoError(t, err)
	})
	db = watched(t, store.Options{})
	close(opened)
	wake, stop := db.Subscribe()
	defer stop()
	for range 20 {
		awaitWake(t, wake)
	}
}

// TestIdleStoreNoticesARemovedFile: a resting store does not poll for its file, and
// still notices when the file is gone.
func TestIdleStoreNoticesARemovedFile(t *testing.T) {
	for name, take := range map[string]func(path string) error{
		"removed": os.Remove,
		"moved":   func(path string) error { return os.Rename(path, path+".old") },
	} {
		t.Run(name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "outlog.db")
			rests := 0
			store.StopPollingWhenIdle(t, func() {
				if rests++; rests == 2 { // the kernel was asked at the first
					require.NoError(t, take(path))
				}
			})
			db, err := store.Open(t.Context(), store.Options{Path: path})
			require.NoError(t, err)
			defer db.Close()
			require.ErrorIs(t, db.Run(testkit.Limited(t)), store.ErrReplaced)
		})
	}
}

// TestPollingSlowsBetweenCommits: Run stops polling soon after a commit, but gradually, so that it finds a
// commit that had to wait for the disk. In virtual time the kernel reports nothing.
func TestPollingSlowsBetweenCommits(t *testing.T) {
	rests := store.CountIdlePolls(t)
	synctest.Test(t, func(t *testing.T) {
		db := watched(t, store.Options{})
		other, err := store.OpenOutsider(db.Path(), time.Second)
		require.NoError(t, err)
		defer other.Close()
		time.Sleep(time.Second)
		wake, stop := db.Subscribe()
		defer stop()
		_, err = other.Exec(`CREATE TABLE late (n)`)
		require.NoError(t, err)
		committed := time.Now()
		<-wake
		require.LessOrEqual(t, time.Since(committed), time.Second)

		rests.Store(0)
		time.Sleep(4 * time.Second)
		require.InDelta(t, 5, rests.Load(), 2, "instead of 40 looks")
	})
}
