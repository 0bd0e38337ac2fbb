package command

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/cli"
	"outlog/node"
)

// This package's tests do not import outlog/node/parquet, so they stand for a program without it.
func TestParquetNeedsItsImport(t *testing.T) {
	const importLine = `import _ "outlog/node/parquet"`

	tests := []struct {
		name, format, file string
		isRefused          bool
	}{
		{name: "the format is Parquet", format: "parquet", file: "README", isRefused: true},
		{
			name:      "the archive has a Parquet file",
			format:    "ndjson",
			file:      "outlog-0123-0000000000000000001-0000000000000000009.parquet",
			isRefused: true,
		},
		{name: "another tool's Parquet file does not count", format: "ndjson", file: "report.parquet"},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			s := runShop(t)
			s.opts.Archive = t.TempDir()
			s.opts.ArchiveFormat = test.format
			require.NoError(t, os.WriteFile(filepath.Join(s.opts.Archive, test.file), nil, 0o600))

			run := func(args ...string) (int, string) {
				var out strings.Builder
				status := cli.Program{Dir: s.opts.Dir}.Main(args, &out, &out)
				return status, out.String()
			}
			requireResult := func(status int, output string) {
				t.Helper()
				require.Equal(t, test.isRefused, status != 0, output)
				require.Equal(t, test.isRefused, strings.Contains(output, importLine), output)
			}
			prune := []string{"prune", "--through", "1", "--archive", s.opts.Archive, "--archive-format", test.format}

			requireResult(s.check(mail(route(s, joinedV1), route(s, left))))
			requireResult(run(append(prune, "--dry-run")...))
			requireResult(run(prune...))

			status, output := run("events")
			require.Zero(t, status, output)

			require.NoError(t, s.running.Close())
			n, err := node.Open(t.Context(), s.opts)
			if test.isRefused {
				require.ErrorContains(t, err, importLine)
				return
			}
			require.NoError(t, err)
			require.NoError(t, n.Close())
		})
	}
}
