package run

import (
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/node"
)

// TestEmptiedLogIsNoFirstStart: a failed copy leaves an empty file, and so does a first start that is killed.
func TestEmptiedLogIsNoFirstStart(t *testing.T) {
	t.Parallel()
	c := newApp(t).config("")
	log := node.DatabasePath(c.Dir)
	launch(t, c).stop()
	require.NoError(t, os.Truncate(log, 0))
	_, err := Open(t.Context(), c, Options{Logger: slog.New(slog.DiscardHandler)})
	require.ErrorContains(t, err, "is empty, although outlog has run there")

	require.NoError(t, os.Remove(log))
	require.NoError(t, c.preflight(t.Context(), false))
	require.NoError(t, os.WriteFile(log, nil, 0o600))
	launch(t, c)
}

func TestSeveralFilesWithoutDirGetAWarning(t *testing.T) {
	t.Parallel()
	path := filepath.Join(testkit.RealTempDir(t), FileName)
	for text, want := range map[string]int{"database: [a.db, b.db]": 1, "database: [a.db]": 0, "database: [a.db, b.db]\ndir: events": 0} {
		require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
		c, err := Read(path)
		require.NoError(t, err)
		require.Len(t, c.Warnings, want, text)
	}
}
