package platform

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestReserve takes room once, and can be given up once.
func TestReserve(t *testing.T) {
	database := filepath.Join(t.TempDir(), "outlog.db")
	require.NoError(t, KeepReserve(database))
	before, err := os.Stat(path(database))
	require.NoError(t, err)
	require.Positive(t, before.Size())
	require.NoError(t, KeepReserve(database))
	given, err := GiveUpReserve(database)
	require.NoError(t, err)
	require.True(t, given)
	given, err = GiveUpReserve(database)
	require.NoError(t, err)
	require.False(t, given)
}
