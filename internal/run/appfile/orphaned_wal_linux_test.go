//go:build !asmacos

package appfile_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/platform"
	"outlog/internal/dev/testkit"
	"outlog/internal/run/appfile"
	"outlog/internal/run/intake"
)

// leaveWAL commits a row, and takes the file away during a read. It returns once outlog has decided about the -wal.
func leaveWAL(t *testing.T, options string, closes bool) (fixture *appFixture, f *appfile.File, said *testkit.Lines) {
	fixture, said = newAppFixture(t), new(testkit.Lines)
	if platform.FileID(fixture.path) == "" {
		t.Skip("files have no identity here")
	}
	fixture.disconnect()
	f = fixture.newFile(appfile.Options{Logger: said.Logger()})
	t.Cleanup(func() { require.NoError(t, f.Close()) })
	app := fixture.startApplication(options)
	app.exec(`PRAGMA locking_mode = `+map[bool]string{true: "normal", false: "exclusive"}[options == ""], insertOf(`'"last"'`))
	_, _ = duringARead(t, f, func() { // the read itself may fail in any way
		if closes && options == "" {
			app.close()
		} else if closes {
			app.kill()
		}
		require.NoError(t, os.Rename(fixture.path, fixture.path+".archived"))
	})
	_, err := f.Read(t.Context(), 1)
	require.ErrorIs(t, err, intake.ErrAbsent)
	require.FileExists(t, fixture.path+"-wal", "a file that is replaced at once keeps its -wal")
	fixture.eventually(func() bool { return strings.Contains(said.String(), "a file is gone") }, "a warning")
	return fixture, f, said
}

func TestWALLeavesAndReturnsWithItsFile(t *testing.T) {
	t.Parallel()
	fixture, f, said := leaveWAL(t, "", true)
	require.NoFileExists(t, fixture.path+"-wal")
	require.Contains(t, said.String(), "moved aside")

	// An equal copy is another file.
	require.NoError(t, os.WriteFile(fixture.path, contentOf(t, fixture.path+".archived"), 0o600))
	b, err := f.Read(t.Context(), 1)
	require.NoError(t, err)
	require.Empty(t, b.Rows)

	require.NoError(t, os.Rename(fixture.path+".archived", fixture.path))
	b, err = f.Read(t.Context(), 1)
	require.NoError(t, err)
	require.Len(t, b.Rows, 1)
	aside, err := filepath.Glob(filepath.Join(filepath.Dir(fixture.path), ".*"))
	require.NoError(t, err)
	require.Empty(t, aside)
}

func TestWALStaysIfItMayBeInUse(t *testing.T) {
	testkit.OnlyInCI(t)
	t.Parallel()
	for name, options := range map[string]string{"it is open": "", "its writer took no locks": "vfs=unix-none"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			fixture, _, said := leaveWAL(t, options, options != "")
			require.FileExists(t, fixture.path+"-wal")
			require.Contains(t, said.String(), "still there")
		})
	}
}
