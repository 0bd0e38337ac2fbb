package repo

import (
	"go/parser"
	"go/token"
	"strings"
	"testing"

	"outlog/internal/base/platform"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// TestExamplesCanBeCopied: another module cannot import outlog's internal packages, so no example's folder does.
func TestExamplesCanBeCopied(t *testing.T) {
	files := 0
	for _, file := range goFiles(t) {
		if !strings.HasPrefix(file, "examples/") || strings.Count(file, "/") < 2 {
			continue
		}
		files++
		parsed, err := parser.ParseFile(token.NewFileSet(), file, nil, parser.ImportsOnly)
		require.NoError(t, err)
		for _, imported := range parsed.Imports {
			assert.NotContains(t, imported.Path.Value, platform.Module+"/internal/", file)
		}
	}
	require.Greater(t, files, 40)
}
