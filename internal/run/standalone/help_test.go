package standalone

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"outlog/internal/cli"
	"outlog/internal/dev/testkit"
)

// TestHelpFitsTheScreen: --help fits 80 by 24 characters, and --all has everything that it leaves out.
func TestHelpFitsTheScreen(t *testing.T) {
	short, all := call(t, t.Context(), "--help").stdout, call(t, t.Context(), "help --all").stdout
	require.Less(t, strings.Count(short, "\n"), 25)
	for line := range strings.Lines(short + all) {
		assert.LessOrEqual(t, len(line), 81, line)
	}
	for _, name := range strings.Fields("init check run reload send-test status targets deliveries explain doctor retry discard resend pause resume") {
		assert.Contains(t, short, "\n  "+name+" ")
	}
	for _, leaf := range Program().Parser(cli.Output{}).Model.Leaves(true) {
		command := cli.CommandName(leaf)
		assert.Contains(t, all, "\n  "+command+" ")
		short, all := call(t, t.Context(), command+" --help").stdout, call(t, t.Context(), "help "+command+" --all").stdout
		assert.LessOrEqual(t, strings.Count(short, "\n      --"), 16, command)
		for _, f := range leaf.Flags {
			assert.True(t, f.Hidden || strings.Contains(all, " --"+f.Name), "%s --%s", command, f.Name)
		}
		for _, name := range mainSettings[command] {
			assert.Contains(t, short, " --"+name+"=", command)
		}
	}
}

// TestNoTextNamesAHiddenCommand: no message and no page of the manual names a hidden command, except the aliases' own
// messages and the page that lists them.
func TestNoTextNamesAHiddenCommand(t *testing.T) {
	testkit.OnlyWhole(t)
	model := Program().Parser(cli.Output{}).Model
	hidden := []string{"outlog dead", "outlog consumers", "--consumer", "--retrying"}
	for _, leaf := range model.Leaves(false) {
		if command := cli.CommandName(leaf); strings.Contains(command, " ") && !slices.Contains(model.Leaves(true), leaf) {
			hidden = append(hidden, command)
		}
	}
	old := regexp.MustCompile(`(?:` + strings.Join(hidden, "|") + `)\b`)
	texts := messages(t)
	for _, pattern := range []string{"*.md", "docs/*/*", "*/README.md", "*/*/README.md", "internal/*/*/README.md", "internal/admin/console/pages/*.html"} {
		pages, err := filepath.Glob(filepath.Join(sourceRoot, pattern))
		require.NoError(t, err)
		require.NotEmpty(t, pages, pattern)
		for _, page := range pages {
			text, err := os.ReadFile(page)
			require.NoError(t, err)
			texts[page] = []string{string(text)}
		}
	}
	exempt := []string{"older-releases.md", "usage.go", "client.go"} // the last names a NATS connection
	for file, list := range texts {
		if name := filepath.Base(file); !slices.Contains(exempt, name) {
			assert.Empty(t, old.FindAllString(strings.Join(list, "\n"), -1), file)
		}
	}
}

func TestHelpMentionsTheExampleAndTheLibrary(t *testing.T) {
	help := call(t, t.Context(), "--help").stdout
	for _, want := range []string{"outlog demo", "outlog serve", "Go library outlog/node"} {
		assert.Contains(t, help, want)
	}
}

// TestConfigInHelpOfRunLoads copies the file from the printed help, as a user would.
func TestConfigInHelpOfRunLoads(t *testing.T) {
	t.Chdir(t.TempDir())
	help := call(t, t.Context(), "run --help").stdout
	config := regexp.MustCompile(`(?m)^ +database:.*\n(.+\n)+`).FindString(help)
	require.NoError(t, os.WriteFile("outlog.yaml", []byte(config), 0o600))

	result := call(t, t.Context(), "check")
	require.Zero(t, result.status, result.stdout+result.stderr)
	assert.Regexp(t, `to +crm +.*localhost:3000.*OrderPlaced`, result.stdout)
	assert.Regexp(t, `to +jobs `, result.stdout)
	assert.NotContains(t, result.stdout+result.stderr, "warning")
}
