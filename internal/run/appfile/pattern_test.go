//go:build unix

package appfile

import (
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestPattern(t *testing.T) {
	root := filepath.Join(t.TempDir(), "odd*[1]")
	for name := range strings.FieldsSeq(`a.db a.db-wal a.db-shm a.db-journal a.db-mj12345678A b-2.db .part.db main.db folder.db/x
		eu/app.db us/app.db a.db.outlog/outlog.db data/outlog.db lost+found/app.db star/x*.sqlite`) {
		path := filepath.Join(root, name)
		require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o700))
		require.NoError(t, os.WriteFile(path, nil, 0o600))
	}
	require.NoError(t, os.Symlink("eu", filepath.Join(root, "current")))
	require.NoError(t, os.Symlink("us/app.db", filepath.Join(root, "far.db")))
	for pattern, want := range map[string]string{
		"*.db": "a b-2 far", "*": "a.db b-2.db far.db", "b-*.db": "2", "*-*.db": "b-2", "a*.db": "",
		"*/app.db": "eu us", "*/*.db": "eu/app us/app", "none/*.db": "", "[ab]*": "",
	} {
		files, err := ParsePattern(filepath.Join(root, pattern)).Files([]string{filepath.Join(root, "data"), filepath.Join(root, "main.db")})
		require.NoError(t, err)
		require.Equal(t, want, strings.Join(slices.Sorted(maps.Keys(files)), " "), pattern)
	}
	for _, literal := range []string{"a.db", "later[1]?.db", "none/later.db", "star/x*.sqlite"} {
		require.Nil(t, ParsePattern(filepath.Join(root, literal)), literal)
	}
}
