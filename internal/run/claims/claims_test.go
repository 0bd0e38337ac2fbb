package claims

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/datadir"
)

// claimAs creates a log in dir, which claims a table of the file app.db in folder.
func claimAs(t *testing.T, folder, table, dir string) {
	t.Helper()
	require.NoError(t, os.MkdirAll(folder, 0o700))
	require.NoError(t, os.MkdirAll(dir, 0o700))
	require.NoError(t, os.WriteFile(datadir.Database.In(dir), nil, 0o600))

	claimant, file := Claimant{Dir: dir, Table: table}, filepath.Join(folder, "app.db")
	require.NoError(t, claimant.EnsureOwnList([]string{file}))
	require.NoError(t, claimant.ClaimFile(file))
}

// A volume has another path inside a container, as a folder has after a move.
func TestClaimFollowsItsFolder(t *testing.T) {
	for _, dir := range []string{"app.db.outlog", "state", "../state"} {
		t.Run(dir, func(t *testing.T) {
			root := resolved(t.TempDir())
			before, after := filepath.Join(root, "before"), filepath.Join(root, "after")
			claimAs(t, filepath.Join(before, "app"), "", filepath.Join(before, "app", dir))

			require.NoError(t, os.Rename(before, after))

			require.Equal(t, filepath.Join(after, "app", dir), OtherDir(filepath.Join(after, "app", "app.db"), "", "trial"))
		})
	}
}

func TestClaimIgnoresACopyWithoutItsDirectory(t *testing.T) {
	root := resolved(t.TempDir())
	original, copied := filepath.Join(root, "original"), filepath.Join(root, "copied")
	claimAs(t, original, "", filepath.Join(root, "state"))

	require.NoError(t, os.CopyFS(copied, os.DirFS(original)))

	require.Empty(t, OtherDir(filepath.Join(copied, "app.db"), "", "trial"))
	require.NotEmpty(t, OtherDir(filepath.Join(original, "app.db"), "", "trial"))
}

func TestClaimCoversOneTable(t *testing.T) {
	folder := resolved(t.TempDir())
	file, dir := filepath.Join(folder, "app.db"), filepath.Join(folder, "state")

	claimAs(t, folder, "Events", dir)

	require.Equal(t, dir, OtherDir(file, "events", "trial"))
	require.Empty(t, OtherDir(file, "", "trial"))
}
