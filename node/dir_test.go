package node_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/node"
)

func TestDataDirectoryOnMissingDisk(t *testing.T) {
	for name, dir := range map[string]string{"is the link": "data", "is below the link": "data/shop"} {
		t.Run(name, func(t *testing.T) {
			root := t.TempDir()
			disk := filepath.Join(root, "disk")
			if err := os.Symlink(disk, filepath.Join(root, "data")); err != nil {
				t.Skip("this user may not create links")
			}
			opts := node.Options{Dir: filepath.Join(root, dir), NoBroker: true}

			_, err := node.Open(testkit.Limited(t), opts)
			require.ErrorContains(t, err, "mount its disk")
			require.NoDirExists(t, disk)

			require.NoError(t, os.Mkdir(disk, 0o700))
			n, err := node.Open(testkit.Limited(t), opts)
			require.NoError(t, err)
			require.NoError(t, n.Close())
		})
	}
}
