package webhook

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestGeneratedSecret: a secret is made once and stays.
func TestGeneratedSecret(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "app.db.outlog")
	first, err := GeneratedSecret(dir, "Müller & Söhne/..")
	require.NoError(t, err)
	again, err := GeneratedSecret(dir, "Müller & Söhne/..")
	require.NoError(t, err)
	require.Equal(t, first, again)
	other, err := GeneratedSecret(dir, "crm")
	require.NoError(t, err)
	require.NotEqual(t, first, other)
	files, err := os.ReadDir(dir)
	require.NoError(t, err)
	require.Len(t, files, 3)
	require.Equal(t, ".gitignore", files[0].Name())
	info, err := files[1].Info()
	require.NoError(t, err)
	require.Equal(t, os.FileMode(0o600), info.Mode())
}
