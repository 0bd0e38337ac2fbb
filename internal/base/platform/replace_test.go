package platform

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// TestReplaceFile works while another program reads the file, and after a killed attempt.
func TestReplaceFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "small")
	require.NoError(t, ReplaceFile(path, []byte("first")))
	require.NoError(t, os.WriteFile(path+".new", []byte("of a killed process"), 0o600))
	reader, err := os.Open(path)
	require.NoError(t, err)
	defer reader.Close()
	time.AfterFunc(50*time.Millisecond, func() { _ = reader.Close() })
	require.NoError(t, ReplaceFile(path, []byte("second")))
	got, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, "second", string(got))
	require.NoFileExists(t, path+".new")
}
