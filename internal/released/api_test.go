package released

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestProgramsStillCompile: every name that a released version exports exists, with the same
// type.
func TestProgramsStillCompile(t *testing.T) {
	lines, err := API(t.Context())
	require.NoError(t, err)
	for _, version := range versions(t) {
		requireLines(t, version, "api.txt", lines)
	}
}

// list reads a file of lines.
func list(t *testing.T, version, name string) []string {
	t.Helper()
	b, err := os.ReadFile(filepath.Join(version, name))
	require.NoError(t, err)
	lines := strings.Split(strings.TrimSuffix(string(b), "\n"), "\n")
	require.Greater(t, len(lines), 1)
	return lines
}
