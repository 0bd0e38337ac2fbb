package released

import (
	"bytes"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/examples/orders"
	"outlog/internal/cli"
	"outlog/node"
	"outlog/store"
)

func program(args ...string) (string, int) {
	var stdout, stderr bytes.Buffer
	status := cli.Main(args, &stdout, &stderr)
	return stdout.String(), status
}

// internalPackage matches the package of an internal type, which outside programs can use
// through an exported field but cannot name.
var internalPackage = regexp.MustCompile(`\binternal/\w+\.`)

// requireLines: today's lines have all that the version listed.
func requireLines(t *testing.T, version, name string, today []string) {
	t.Helper()
	have := map[string]bool{}
	for _, line := range today {
		have[internalPackage.ReplaceAllString(line, "")] = true
	}
	for _, line := range list(t, version, name) {
		if !have[internalPackage.ReplaceAllString(line, "")] {
			t.Errorf("no longer so: %s", line)
		}
	}
}

// TestCommandLinesStillParse: each command has the flags and environment variables that
// it had.
func TestCommandLinesStillParse(t *testing.T) {
	today := Commands(program)
	for _, version := range versions(t) {
		requireLines(t, version, "commands.txt", today)
	}
}

// TestOutputStaysReadable: exit statuses, JSON keys, routes and metrics stay as released, for
// scripts and dashboards.
func TestOutputStaysReadable(t *testing.T) {
	for _, version := range versions(t) {
		today := Documents(program, func(name string) string {
			if name == "missing" {
				return filepath.Join(t.TempDir(), name)
			}
			return unpack(t, version, name)
		})
		n, _ := runApp(t, node.Options{Dir: unpack(t, version, "service"), Migrations: []store.Migrations{orders.Migrations()}})
		answers, err := Answers(n)
		require.NoError(t, err)
		requireLines(t, version, "surface.txt", append(today, answers...))
	}
}
