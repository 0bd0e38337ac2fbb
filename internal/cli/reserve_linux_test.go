package cli

import (
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/platform"
	"outlog/internal/dev/testkit"
)

// TestPruneOnAFullDisk: the advice that a full disk gives works on one.
func TestPruneOnAFullDisk(t *testing.T) {
	testkit.NeedsRoot(t)
	atWork(t, nil)
	mountSmall(t, "data", "size=32m")
	settle(t, "data")
	require.NoError(t, platform.EnsureReserve("data/outlog.db"))
	fill(t, "data/filler")
	c := call(t, t.Context(), "prune --through 1 --dir data")
	require.Zero(t, c.status, c.errs)
	require.Contains(t, c.errs, "the reserve file was deleted")
	require.Regexp(t, `^pruned`, c.stdout)
}
