package repo

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestOnlyItsImportLinksParquet: a program gets the Parquet library only by importing outlog/node/parquet.
func TestOnlyItsImportLinksParquet(t *testing.T) {
	isParquetLibrary := func(path string) bool { return strings.HasPrefix(path, "github.com/parquet-go/") }

	var linkers []string
	for _, p := range listPackages(t) {
		folder, _ := name(p.ImportPath)
		if !strings.HasPrefix(folder, "internal/dev/") && slices.ContainsFunc(p.Deps, isParquetLibrary) {
			linkers = append(linkers, folder)
		}
	}
	require.ElementsMatch(t, []string{"", "internal/run/standalone", "node/parquet"}, linkers)
}
