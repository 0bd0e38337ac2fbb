package appfile

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/fsnotify/fsnotify"
	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
)

// TestWhichNoticesCount: those of the database's files in any case, and not those of its neighbours.
func TestWhichNoticesCount(t *testing.T) {
	for name, counts := range map[string]bool{"App.db": true, "app.db": true, "APP.DB-wal": true, "app.db-journal": true, "": true, "app.db.outlog": false, "other.db": false} {
		n := &notices{path: filepath.Join("shop", "App.db"), written: make(chan struct{}, 1)}
		r := registry{of: map[string]map[*notices]bool{}}
		r.add(n)
		r.pass(fsnotify.Event{Name: filepath.Join("shop", name)})
		require.Equal(t, counts, len(n.written) == 1, name)
		r.pass(fsnotify.Event{})
		require.Len(t, n.written, 1, "lost notifications concern every file")
		require.True(t, r.remove(n))
	}
}

// TestNoticesPassWhileFoldersAreAdded: fsnotify's Add can wait until a notification has been taken.
func TestNoticesPassWhileFoldersAreAdded(t *testing.T) {
	path := filepath.Join(t.TempDir(), "app.db")
	n, err := watch(path)
	require.NoError(t, err)
	defer n.close()
	watcher.Lock()
	defer watcher.Unlock()
	require.NoError(t, os.WriteFile(path, []byte("x"), 0o600))
	testkit.Receive(t, n.channel())
}
