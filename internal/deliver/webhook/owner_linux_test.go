package webhook

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/datadir"
	"outlog/internal/deliver/targetfile"
	"outlog/internal/dev/testkit"
)

// TestSecretMadeByRoot belongs to the user of the service: the owner of the application's
// file, or of its folder while there is no file.
func TestSecretMadeByRoot(t *testing.T) {
	testkit.NeedsRoot(t)
	folder := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(folder, "app.db"), nil, 0o600))
	require.NoError(t, os.Chown(filepath.Join(folder, "app.db"), 4711, 4711))
	require.NoError(t, os.Chown(folder, 4712, 4712))
	for name, owner := range map[string]uint32{"app.db.outlog": 4711, "later.db.outlog": 4712} {
		dir := filepath.Join(folder, name)
		_, err := GeneratedSecret(dir, "crm")
		require.NoError(t, err)
		for _, path := range []string{dir, targetfile.Path(dir, datadir.Secret, "crm")} {
			info, err := os.Stat(path)
			require.NoError(t, err)
			require.Equal(t, owner, info.Sys().(*syscall.Stat_t).Uid, path)
		}
	}
}
