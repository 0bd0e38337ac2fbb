package standalone

import (
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/platform"
	"outlog/internal/dev/testkit"
)

// TestPruneOnAFullDisk: the advice that a full disk gives works on one.
func TestPruneOnAFullDisk(t *testing.T) {
	testkit.NeedsRoot(t)
	enterWorkingDir(t, nil)
	mountSmall(t, "data", "size=32m")
	createSettledDir(t, "data")
	require.NoError(t, platform.EnsureReserve("data/outlog.db"))
	fillDisk(t, "data/filler")
	c := call(t, t.Context(), "prune --through 1 --dir data")
	require.Zero(t, c.status, c.stderr)
	require.Contains(t, c.stderr, "the reserve file was deleted")
	require.Regexp(t, `^pruned`, c.stdout)
}
