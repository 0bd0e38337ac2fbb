package cli

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/run/intake"
	"outlog/node"
	"outlog/store"
)

func TestBackupDoesNotStopTheImport(t *testing.T) {
	mountSmallData(t)
	n, err := openAsRun(t, node.Options{Migrations: []store.Migrations{intake.Migrations}})
	require.NoError(t, err)
	require.NoError(t, n.Close())
	const justAboveHeadroom = 3<<20 + 64<<10
	require.NoError(t, os.WriteFile("data/uploads", make([]byte, freeInData(t)-justAboveHeadroom), 0o600))
	backUpTo := func(dir string) error {
		command := backupCmd{To: dir}
		command.Dir = "data"
		return command.Run(t.Context(), output{Out: t.Output(), Err: t.Output()}, nil)
	}

	require.ErrorContains(t, backUpTo("data/copy"), "outlog stops importing when only 3.0 MiB are left")
	require.NoError(t, backUpTo("other-disk"))
}
