//go:build !asmacos

package appfile_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/internal/run/appfile"
	"outlog/internal/run/intake"
	"outlog/store"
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

func TestFullDiskWithoutSHMIsWaitedFor(t *testing.T) {
	volume := t.TempDir()
	testkit.MountTmpfs(t, volume, "size=1m")
	fixture := newAppFixture(t)
	fixture.exec(`PRAGMA journal_mode = wal`)
	fixture.insertEvent(1, `{}`)
	path, filler := filepath.Join(volume, "app.db"), filepath.Join(volume, "filler")
	for _, suffix := range []string{"", "-wal"} {
		content, err := os.ReadFile(fixture.path + suffix)
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(path+suffix, content, 0o600))
	}
	require.Error(t, os.WriteFile(filler, make([]byte, 1<<20), 0o600))
	f, err := appfile.New(appfile.Options{Path: path})
	require.NoError(t, err)
	defer f.Close()

	_, err = f.Read(t.Context(), 1)
	require.ErrorIs(t, err, intake.ErrBusy)
	require.ErrorContains(t, err, "the application's volume")
	require.False(t, store.IsFull(err), "that would get the advice for the log's disk")

	require.NoError(t, os.Remove(filler))
	batch, err := f.Read(t.Context(), 1)
	require.NoError(t, err)
	require.Len(t, batch.Rows, 1)
}
