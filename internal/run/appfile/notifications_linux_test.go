package appfile

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
)

func TestFolderThatMovesAwayAndBackIsWatchedAgain(t *testing.T) {
	folder := filepath.Join(t.TempDir(), "data")
	require.NoError(t, os.Mkdir(folder, 0o700))
	path := filepath.Join(folder, "app.db")
	first, err := newSubscription(path)
	require.NoError(t, err)
	defer first.close()

	require.NoError(t, os.Rename(folder, folder+".aside"))
	require.NoError(t, os.Rename(folder+".aside", folder))
	testkit.Receive(t, first.channel())
	require.False(t, first.isWatching(path), "the follower must subscribe again")

	second, err := newSubscription(path)
	require.NoError(t, err)
	defer second.close()
	require.NoError(t, os.WriteFile(path, nil, 0o600))
	testkit.Receive(t, second.channel())
}
