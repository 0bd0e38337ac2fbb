package standalone

import (
	"cmp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"outlog/internal/cli"
	"outlog/internal/dev/testkit"
)

// wrongUsage runs an invalid command line, and returns the usage text and the error after it.
func wrongUsage(t *testing.T, line string) (usage, message string) {
	t.Helper()
	result := call(t, t.Context(), line)
	require.Equal(t, cli.ExitUsage, result.status, line)
	require.Empty(t, result.stdout, line)
	usage, message, _ = strings.Cut(result.stderr, "\noutlog: ")
	return usage, strings.TrimSpace(message)
}

func TestGuessesAndTyposGetASuggestion(t *testing.T) {
	t.Chdir(t.TempDir())
	for line, want := range map[string]string{
		"start":             "unknown command start; did you mean run?",
		"server":            "did you mean run?",
		"validate":          "did you mean check?",
		"dev":               "`outlog run --db app.db --print`",
		"tail -f":           "`outlog events --follow`",
		"help tail":         "`outlog events --follow`",
		"logs":              "log to stderr",
		"replay":            "`outlog resend`",
		"stauts":            "did you mean status?",
		"send_test crm":     "did you mean send-test?",
		"sites shwo a":      "did you mean show?",
		"schema chekc":      "did you mean check?",
		"targets ls":        "did you mean list?",
		"targets pause crm": "write `outlog pause NAME`",
		"tenants clone":     "`outlog tenants --help` lists the subcommands",
		"events --folow":    "unknown flag --folow; did you mean --follow?",
		"run app.db":        "name the application's file with --db",
		"--dir a status":    "write the command first",
		"dead list":         "`outlog deliveries --state dead`",
		"consumers pause a": "did you mean targets?",
		"run --port 80":     "did you mean --http?",
	} {
		usage, message := wrongUsage(t, line)
		assert.Contains(t, message, want, line)
		assert.NotContains(t, usage, "Set up:", line)
	}
}

func TestUnrelatedWordsGetTheListOfCommands(t *testing.T) {
	t.Chdir(t.TempDir())
	help := call(t, t.Context(), "--help").stdout
	for word := range strings.FieldsSeq("nonsense clean print trip try parse edit del discover rm read") {
		usage, message := wrongUsage(t, word)
		assert.Equal(t, "unknown command "+word, message)
		assert.Equal(t, help, usage, word)
	}
}

func TestSpellingNeverSuggestsADestructiveCommand(t *testing.T) {
	testkit.OnlyWhole(t)
	t.Chdir(t.TempDir())
	for _, command := range cli.DestructiveCommands {
		require.Contains(t, samples, command)
		for _, typo := range []string{command + "d", command[:len(command)-1]} {
			_, message := wrongUsage(t, typo)
			assert.NotContains(t, message, "did you mean", typo)
		}
	}
}

// TestSynonymsAreNotAliases also finds a synonym that is listed twice or names no command.
func TestSynonymsAreNotAliases(t *testing.T) {
	testkit.OnlyWhole(t)
	t.Chdir(t.TempDir())
	for _, synonym := range cli.CommandSynonyms {
		want := cmp.Or(synonym.Advice, "did you mean "+synonym.Word+"?")
		for guess := range strings.FieldsSeq(synonym.Guesses) {
			_, message := wrongUsage(t, guess)
			assert.Equal(t, "unknown command "+guess+"; "+want, message)
		}
	}
}
