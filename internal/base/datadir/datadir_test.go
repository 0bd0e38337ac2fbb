package datadir

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestReadmeListsEachFile(t *testing.T) {
	declared := []string{DatabaseName + "-wal", DatabaseName + "-shm"} // SQLite's own
	for _, c := range companions {
		declared = append(declared, c.Of(DatabaseName))
	}
	for _, e := range entries {
		declared = append(declared, e.Name)
	}

	page, err := os.ReadFile("README.md")
	require.NoError(t, err)
	var listed []string
	for _, firstCell := range regexp.MustCompile("(?m)^\\| `[^|]*").FindAllString(string(page), -1) {
		for _, name := range regexp.MustCompile("`(.*?)`").FindAllStringSubmatch(firstCell, -1) {
			listed = append(listed, strings.TrimRight(name[1], "*/"))
		}
	}

	require.ElementsMatch(t, declared, listed)
}

func TestPathsOfAScope(t *testing.T) {
	dir := t.TempDir()
	database := Database.In(dir)
	for _, name := range []string{"outlog.db-tail-1", "leases-2", "secret-3", "other.db-tail-4"} {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), nil, 0o600))
	}

	paths, err := Paths(database, dir, Events)
	require.NoError(t, err)
	require.Subset(t, paths, []string{database + "-tail-1", filepath.Join(dir, "leases-2"), filepath.Join(dir, "jetstream")})
	require.NotContains(t, paths, filepath.Join(dir, "secret-3"))
	require.NotContains(t, paths, filepath.Join(dir, "other.db-tail-4"))

	paths, err = Paths(database, "" /* no data directory */, Events)
	require.NoError(t, err)
	require.NotContains(t, paths, filepath.Join(dir, "leases-2"))
}
