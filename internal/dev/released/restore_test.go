package released

import (
	"io"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/cli/restore"
	"outlog/internal/maintenance/backups"
	"outlog/internal/run/installation"
	"outlog/node"
	"outlog/store"
)

// A data directory has the layout of `outlog backup`. A restore does not migrate it, so that it also serves for going back.
//
// This test must not run alongside those that start programs. A child process shares every descriptor until it runs
// its program, so the restore would find the copy in use.
func TestRestoreOfEachVersion(t *testing.T) {
	eachVersion(t, func(t *testing.T, version string) {
		source, target := unpack(t, version, "log"), filepath.Join(t.TempDir(), "data")
		before, err := backups.ReadContents(t.Context(), node.DatabasePath(source))
		require.NoError(t, err)

		err = restore.Run(t.Context(), restore.Options{
			Source: source, Target: target, Sidecar: installation.Sidecar{}, Out: io.Discard, Confirm: func() bool { return true },
		})

		require.NoError(t, err)
		after, err := backups.ReadContents(t.Context(), node.DatabasePath(target))
		require.NoError(t, err)
		require.Equal(t, before.Tables, after.Tables)
		require.Positive(t, after.Head)
		require.Equal(t, before.Head, after.Head)
		require.Equal(t, before.Head+500_000, after.Sequence)

		db, err := store.Open(t.Context(), store.Options{Path: node.DatabasePath(target)})
		require.NoError(t, err)
		require.NoError(t, db.Close())
	})
}
