package human

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// TestShellQuote: a shell reads back what was meant.
func TestShellQuote(t *testing.T) {
	for text, want := range map[string]string{
		"./outlog-data": "./outlog-data",
		"":              "''",
		"my data":       "'my data'",
		"it's $HOME":    `'it'\''s $HOME'`,
		"größer":        "größer",
		"\x1b`":         `$'\033\140'`,
	} {
		require.Equal(t, want, UnixShellQuote(text))
	}
}

// TestAddDirFlag: a suggested command names the directory.
func TestAddDirFlag(t *testing.T) {
	require.Equal(t, "`outlog targets list --dir 'my data'` shows them, `outlog prune --help` how; look at `fuser x`",
		AddDirFlag("`outlog targets list` shows them, `outlog prune --help` how; look at `fuser x`", "my data"))
	require.Equal(t, "`outlog init` prints it", AddDirFlag("`outlog init` prints it", "old"))
	require.Equal(t, "`outlog serve --dir new`", AddDirFlag("`outlog serve --dir new`", "old"))
	const elsewhere = "`outlog status` at the site, `outlog sites add a` at headquarters"
	require.Equal(t, elsewhere, AddDirFlag(elsewhere, "here"))
}

// TestWindowsShellQuote: neither cmd nor PowerShell acts on any part of the word.
func TestWindowsShellQuote(t *testing.T) {
	for text, want := range map[string]string{
		`C:\shop\app.db`: `C:\shop\app.db`,
		`C:\My Shop\`:    `"C:\My Shop\\"`,
		`it's a&b,c`:     `"it's a&b,c"`,
		"":               `""`,
		`"&%PATH%$(x)`:   `"$([char]34)&$([char]37)PATH$([char]37)$([char]36)(x)"`,
		"\x1b`”":         `"$([char]27)$([char]96)$([char]8221)"`,
	} {
		require.Equal(t, want, windowsShellQuote(text))
	}
}
