package health

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// TestWord: a shell reads back what was meant.
func TestWord(t *testing.T) {
	for text, want := range map[string]string{
		"./outlog-data": "./outlog-data",
		"":              "''",
		"my data":       "'my data'",
		"it's $HOME":    `'it'\''s $HOME'`,
		"größer":        "größer",
		"\x1b`":         `$'\033\140'`,
	} {
		require.Equal(t, want, Word(text))
	}
}

// TestInDir: a suggested command names the directory.
func TestInDir(t *testing.T) {
	require.Equal(t, "`outlog dead list --dir 'my data'` shows them, `outlog prune --help` how; look at `fuser x`",
		InDir("`outlog dead list` shows them, `outlog prune --help` how; look at `fuser x`", "my data"))
	require.Equal(t, "`outlog serve --dir new`", InDir("`outlog serve --dir new`", "old"))
	const elsewhere = "`outlog status` at the site, `outlog sites add a` at headquarters"
	require.Equal(t, elsewhere, InDir(elsewhere, "here"))
}
