package store_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/store"
)

// TestNetworkFileSystemIsRefused: by the directory that the file really is in,
// before anything is created there; and not when told to go on.
func TestNetworkFileSystemIsRefused(t *testing.T) {
	local, share := t.TempDir(), testkit.RealTempDir(t)
	store.PretendRemote(t, map[string]string{share: "NFS"})
	path := filepath.Join(share, "outlog.db")
	_, err := store.Open(t.Context(), store.Options{Path: path})
	require.ErrorIs(t, err, store.ErrNetworkFS)
	require.ErrorContains(t, err, "NFS")
	require.NoFileExists(t, path)

	db, err := store.Open(t.Context(), store.Options{Path: path, AllowNetworkFS: true})
	require.NoError(t, err)
	require.NoError(t, db.Close())
	link := filepath.Join(local, "link.db")
	require.NoError(t, os.Symlink(path, link))
	_, err = store.Open(t.Context(), store.Options{Path: link})
	require.ErrorIs(t, err, store.ErrNetworkFS)

	db, err = store.Open(t.Context(), store.Options{Path: filepath.Join(local, "outlog.db")})
	require.NoError(t, err)
	require.NoError(t, db.Close())
}
