package restore

import (
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/platform"
	"outlog/internal/dev/testkit"
	"outlog/internal/maintenance/backups"
)

func TestFileThatIsMountedAloneIsRefused(t *testing.T) {
	m := newShop(t)
	require.NoError(t, platform.CopyFile(t.Context(), m.path("app.db"), m.path("host.db")))
	testkit.BindMount(t, m.path("host.db"), m.path("app.db"))

	_, err := m.restore(Options{App: Replace})

	require.ErrorContains(t, err, "mount its folder instead")
	require.NoError(t, backups.CheckNotRestoring(m.logPath()))
}
