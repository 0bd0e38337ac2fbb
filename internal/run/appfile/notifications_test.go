package appfile

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/fsnotify/fsnotify"
	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
)

// TestWhichNotificationsWakeASubscription: those of the database's files in any case, and not those of its neighbours.
func TestWhichNotificationsWakeASubscription(t *testing.T) {
	for name, counts := range map[string]bool{"App.db": true, "app.db": true, "APP.DB-wal": true, "app.db-journal": true, "": true, "app.db.outlog": false, "other.db": false} {
		n := &subscription{path: filepath.Join("shop", "App.db"), writes: make(chan struct{}, 1)}
		r := subscriptionRegistry{byKey: map[string]map[*subscription]bool{}}
		r.add(n)
		r.notify(fsnotify.Event{Name: filepath.Join("shop", name)})
		require.Equal(t, counts, len(n.writes) == 1, name)
		r.notify(fsnotify.Event{})
		require.Len(t, n.writes, 1, "lost notifications concern every file")
		require.True(t, r.remove(n))
	}
}

// TestNotificationsArriveWhileFoldersAreAdded: fsnotify's Add can wait until a notification has been taken.
func TestNotificationsArriveWhileFoldersAreAdded(t *testing.T) {
	path := filepath.Join(t.TempDir(), "app.db")
	n, err := newSubscription(path)
	require.NoError(t, err)
	defer n.close()
	sharedWatcher.Lock()
	defer sharedWatcher.Unlock()
	require.NoError(t, os.WriteFile(path, []byte("x"), 0o600))
	testkit.Receive(t, n.channel())
}
