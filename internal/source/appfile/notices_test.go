package appfile

import (
	"path/filepath"
	"testing"

	"github.com/fsnotify/fsnotify"
	"github.com/stretchr/testify/require"
)

// TestWhichNoticesCount: those of the database's files in any case, and not those of its neighbours.
func TestWhichNoticesCount(t *testing.T) {
	for name, counts := range map[string]bool{"App.db": true, "app.db": true, "APP.DB-wal": true, "app.db-journal": true, "": true, "app.db.outlog": false, "other.db": false} {
		n := &notices{path: filepath.Join("shop", "App.db"), written: make(chan struct{}, 1)}
		n.receive(fsnotify.Event{Name: filepath.Join("shop", name)})
		require.Equal(t, counts, len(n.written) == 1, name)
	}
}
