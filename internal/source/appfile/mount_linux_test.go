//go:build !asmacos

package appfile_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/internal/source/appfile"
)

// TestMountOfTheFileAlone: a file whose -wal is out of sight is refused, and mounted with its
// directory it is read. So is the directory that a container engine makes of a missing file.
func TestMountOfTheFileAlone(t *testing.T) {
	fixture := newAppFixture(t)
	fixture.insertEvent(1, `{}`)
	read := func(path string) error {
		f, err := appfile.New(appfile.Options{Path: path})
		require.NoError(t, err)
		defer func() { require.NoError(t, f.Close()) }()
		b, err := f.Read(t.Context(), 1)
		if err == nil {
			require.Len(t, b.Rows, 1)
		}
		return err
	}
	dir := t.TempDir()
	require.ErrorContains(t, read(dir), "mount the directory")

	alone, whole := filepath.Join(dir, "app.db"), filepath.Join(dir, "data")
	require.NoError(t, os.WriteFile(alone, nil, 0o600))
	require.NoError(t, os.Mkdir(whole, 0o700))
	for from, to := range map[string]string{fixture.path: alone, filepath.Dir(fixture.path): whole} {
		testkit.BindMount(t, from, to)
	}
	err := read(alone)
	require.ErrorIs(t, err, appfile.ErrMountedAlone)
	require.ErrorContains(t, err, "mount its directory instead")
	require.NoError(t, read(filepath.Join(whole, "app.db")))
}
