package backups

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestStoredHashes pins values that released versions have stored or sent. They must never change.
func TestStoredHashes(t *testing.T) {
	file := filepath.Join(t.TempDir(), LogName)
	require.NoError(t, os.WriteFile(file, []byte("abc"), 0o600))
	sum, err := sumOf(t.Context(), file)
	require.NoError(t, err)
	require.Equal(t, "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad", sum)

	d := directory{origin: Origin{LogID: "8b346c1008f1bd77", Database: "/data/outlog.db", FileID: "1:2", RestoreMark: "3"}}
	require.Equal(t, ".unfinished-8b346c1008f1bd77-f1fd7d7e", d.unfinishedPath())
}
