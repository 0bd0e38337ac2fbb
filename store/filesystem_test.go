package store_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/store"
)

func TestNetworkFileSystemIsRefused(t *testing.T) {
	local, share := t.TempDir(), testkit.RealTempDir(t)
	store.PretendRemote(t, map[string]string{share: "NFS"})

	t.Run("before a file is created", func(t *testing.T) {
		path := filepath.Join(share, "refused.db")

		_, err := store.Open(t.Context(), store.Options{Path: path})

		require.ErrorIs(t, err, store.ErrNetworkFS)
		require.ErrorContains(t, err, "NFS")
		require.NoFileExists(t, path)
	})

	t.Run("behind a local link, unless it is allowed", func(t *testing.T) {
		path, link := filepath.Join(share, "outlog.db"), filepath.Join(local, "link.db")
		openAndClose(t, store.Options{Path: path, AllowNetworkFS: true})
		require.NoError(t, os.Symlink(path, link))

		_, err := store.Open(t.Context(), store.Options{Path: link})

		require.ErrorIs(t, err, store.ErrNetworkFS)
	})

	t.Run("but a local directory is not", func(t *testing.T) {
		openAndClose(t, store.Options{Path: filepath.Join(local, "outlog.db")})
	})
}
