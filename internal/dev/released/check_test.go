package released

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	runner "outlog/internal/run"
	"outlog/internal/run/check"
	"outlog/node"
)

func TestCheckTriesFiltersBeforeTheMigration(t *testing.T) {
	eachVersion(t, func(t *testing.T, version string) {
		dir := unpack(t, version, "log")
		file := filepath.Join(filepath.Dir(dir), runner.FileName)
		require.NoError(t, os.WriteFile(file, []byte(`
dir: log
deliver:
  filter: { pull: true, when: .position > 0 }
  zero: { pull: true, when: .position * 0 }
  typo: { pull: true, types: NoSuchType }
  batch: { webhook: "http://127.0.0.1:1/", batch: 5, batch_body: .type }
  path: { webhook: "http://127.0.0.1:1/{payload.missing_field}" }
`), 0o600))
		config, err := runner.Read(file)
		require.NoError(t, err)
		before, err := os.ReadFile(node.DatabasePath(dir))
		require.NoError(t, err)

		report, err := check.Config(t.Context(), config.Config)

		require.NoError(t, err)
		filter := report.Targets[slices.IndexFunc(report.Targets, func(t check.TargetReport) bool { return t.Name == "filter" })]
		require.Positive(t, filter.When.Tried)
		require.Equal(t, filter.When.Tried, filter.When.Passed)

		warnings := strings.Join(report.Warnings, "\n")
		require.Contains(t, warnings, "the next start migrates the log")
		require.Contains(t, warnings, "NoSuchType")
		require.Contains(t, warnings, "deliver.zero.when: it reads 0")
		require.NotContains(t, warnings, "deliver.filter.when")
		require.Contains(t, warnings, "deliver.batch.batch_body: it fails for a recent event")
		require.Contains(t, warnings, "deliver.path: a recent event would be dead")

		after, err := os.ReadFile(node.DatabasePath(dir))
		require.NoError(t, err)
		require.Equal(t, before, after)
	})
}
