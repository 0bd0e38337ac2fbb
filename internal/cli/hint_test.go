package cli

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// TestAdviceIncludesDirFlag: a suggested command names the directory unless the command finds it by default.
func TestAdviceIncludesDirFlag(t *testing.T) {
	const text = "`outlog targets list` shows them, `outlog prune --help` how; look at `fuser x`"
	adviceFor := func(p Program, dir string) string { return WithDirFlag(text, p.HintDir(dir)) }

	require.Equal(t, text, adviceFor(Program{}, "./outlog-data"))
	require.Equal(t, text, adviceFor(Program{}, ""))
	require.Equal(t, "`outlog targets list --dir 'my data'` shows them, `outlog prune --help` how; look at `fuser x`",
		adviceFor(Program{}, "my data"))
	require.Equal(t, "`outlog serve --dir new`", WithDirFlag("`outlog serve --dir new`", "old"))

	require.Equal(t, text, adviceFor(Program{Dir: "shop"}, "shop"))
	require.Contains(t, adviceFor(Program{Dir: "shop"}, "./outlog-data"), "--dir ./outlog-data")

	t.Setenv("OUTLOG_DIR", "my data")
	require.Equal(t, text, adviceFor(Program{}, "my data"))
	require.Contains(t, adviceFor(Program{}, "./outlog-data"), "--dir ./outlog-data")
}
