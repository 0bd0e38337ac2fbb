package serviceclient

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestOnlyItsUserAsksForAReload: a request of another user counts for nothing, even in a
// directory that all users can write to.
func TestOnlyItsUserAsksForAReload(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root can give a file away")
	}
	dir := t.TempDir()
	require.False(t, requested(dir))
	require.NoError(t, os.WriteFile(filepath.Join(dir, requestName), nil, 0o600))
	require.True(t, requested(dir))
	require.NoError(t, os.Chown(filepath.Join(dir, requestName), 4711, 4711))
	require.False(t, requested(dir))
}
