package standalone

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/cli"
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

	onSameDisk := call(t, t.Context(), "backup data/copy --dir data")
	onOtherDisk := call(t, t.Context(), "backup other-disk --dir data")

	require.Equal(t, cli.ExitFailed, onSameDisk.status)
	require.Contains(t, onSameDisk.stderr, "outlog stops importing when only 3.0 MiB are left")
	require.Zero(t, onOtherDisk.status, onOtherDisk.stderr)
}
