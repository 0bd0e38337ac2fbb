package released

import (
	"archive/tar"
	"compress/gzip"
	"errors"
	"io"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// extract writes the folders and files of a .tar.gz into dir. Files keep their modes and times.
func extract(t *testing.T, archive, dir string) {
	t.Helper()
	file, err := os.Open(archive)
	require.NoError(t, err)
	defer file.Close()
	decompressed, err := gzip.NewReader(file)
	require.NoError(t, err)

	entries := tar.NewReader(decompressed)
	for {
		entry, err := entries.Next()
		if errors.Is(err, io.EOF) {
			return
		}
		require.NoError(t, err)
		require.True(t, filepath.IsLocal(entry.Name), entry.Name)

		path, mode := filepath.Join(dir, entry.Name), entry.FileInfo().Mode()
		if mode.IsDir() {
			require.NoError(t, os.MkdirAll(path, mode.Perm()))
			continue
		}

		require.True(t, mode.IsRegular(), entry.Name)
		content, err := io.ReadAll(entries)
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(path, content, mode.Perm()))
		require.NoError(t, os.Chtimes(path, entry.ModTime, entry.ModTime))
	}
}
