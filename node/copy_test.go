package node_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/manage"
	"outlog/node"
)

func TestCopiedDirectory(t *testing.T) {
	t.Parallel()
	const selectPaused = `SELECT name FROM outlog_consumers WHERE paused`
	run := func(t *testing.T, dir string) (*node.Node, func()) {
		return start(t, node.Options{Dir: dir, NoBroker: true}, recorder("mail", "Placed"))
	}
	setUp := func(t *testing.T) (original, copied string) {
		original, copied = filepath.Join(t.TempDir(), "production"), filepath.Join(t.TempDir(), "staging")
		n, stop := run(t, original)
		waitApplied(t, n, "mail", appendOne(t, n, "1", "Placed", 1).Position)
		stop()

		require.NoError(t, os.CopyFS(copied, os.DirFS(original)))
		return original, copied
	}

	t.Run("is paused once, while its original exists", func(t *testing.T) {
		original, copied := setUp(t)

		n, stop := run(t, copied)
		require.Equal(t, []string{"mail"}, column(t, n, selectPaused))
		require.NoError(t, manage.Resume(t.Context(), n, "mail"))
		stop()

		for _, dir := range []string{copied, original} {
			n, _ = run(t, dir)
			require.Empty(t, column(t, n, selectPaused), dir)
		}
	})

	t.Run("runs if its original is gone", func(t *testing.T) {
		original, copied := setUp(t)
		require.NoError(t, os.RemoveAll(original))

		n, _ := run(t, copied)

		require.Empty(t, column(t, n, selectPaused))
	})

	t.Run("runs if another log has taken its original's place", func(t *testing.T) {
		original, copied := setUp(t)
		require.NoError(t, os.RemoveAll(original))
		run(t, original)

		n, _ := run(t, copied)

		require.Empty(t, column(t, n, selectPaused))
	})

	t.Run("runs if its old path is a link to it", func(t *testing.T) {
		original, copied := setUp(t)
		require.NoError(t, os.RemoveAll(original))
		require.NoError(t, os.Symlink(copied, original))

		n, _ := run(t, copied)

		require.Empty(t, column(t, n, selectPaused))
	})
}
