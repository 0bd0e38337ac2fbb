package shell

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestFaults(t *testing.T) {
	faulty := map[string][]string{
		"SHELL: /bin/bash": {
			"./job &> log", "./job &>> log", "./job |& cat", "cat <<< text", "diff <(a) <(b)", "echo ${A/x/y}", "a=(1 2)",
			"if [[ -f x ]]; then rm x; fi", "true\n./job &> log",
		},
		"write %": {
			`date '+\%F'`, `sqlite3 app.db "SELECT strftime('\%s')"`, `echo $((7 \% 6))`, `echo "$(date '+\%F')"`,
			"echo `date '+\\%F'`", `date +\%F '\%s'`, `echo ${A\%\%.gz}`, "date \\\n  '+\\%F'\n", `echo "\\\%"`,
		},
		"a line begins with -": {"./job\n  --dry-run", "./job # why \\\n  -i", "./job \\\\\n  --to=\"$A\""},
	}
	for want, texts := range faulty {
		for _, text := range texts {
			t.Run(text, func(t *testing.T) {
				require.ErrorContains(t, Parse(text).Fault(false), want)
			})
		}
	}
}

func TestCorrectScriptsHaveNoFault(t *testing.T) {
	for _, text := range []string{
		`./job > "log-$(date +\%F)" 2>&1`, "./job `date +\\%s` '+%F'", "./job '&>' '[[' > /dev/null 2>&1 &", `./job "\\%"`,
		`A=5\% ./job > a\%b # '\%'`, `echo "${A%\%}"`, `case $A in *\%) ./job;; esac`, `for a in 5\%; do :; done`, "A= ./job",
		"cat <<'END'\n- LIKE '10\\%'\nEND", "./job \\\n  --quiet\n./other", "./job 'a\n-b'\n./other", "if true; then", "",
		strings.Repeat("$(", 1<<19),
	} {
		require.NoError(t, Parse(text).Fault(false), "%.80s", text)
	}
}

func TestNamedShellMayHaveAnySyntax(t *testing.T) {
	require.NoError(t, Parse("[[ -f x ]] && ./job &>> log").Fault(true))
	require.Error(t, Parse(`date '+\%F' &>> log`).Fault(true))
}

func TestSeveralLines(t *testing.T) {
	for text, want := range map[string]bool{
		"a; b\n": false, "a \\\n  b\n": false, "\na\n\n": false, "a\nb": true, "a \\\\\nb": true, "a # why \\\nb": true,
	} {
		require.Equal(t, want, Parse(text).HasSeveralLines(), text)
	}
}

func TestFirstWords(t *testing.T) {
	for text, want := range map[string][]string{
		"A=1 ./job -v $B c > log": {"./job", "-v"},
		`"./my job" 'a b' | cat`:  {"./my job", "a b"},
		"# why\ncd app && ./job":  {"cd", "app"},
		"./job || true":           nil,
		"! ./job":                 nil,
		"~/job":                   nil,
		`"$HOME/job"`:             nil,
		"PATH=bin job":            nil,
		"f() { ./job; }; f":       nil,
		"> log":                   nil,
	} {
		require.Equal(t, want, Parse(text).FirstWords(), text)
	}
}

func TestOnlyOneSimpleCommandIsPlain(t *testing.T) {
	require.True(t, Parse(`${BIN}/job "a *" '$b' C:/PROGRA~1 http://shop/?a=1`).IsPlain())

	for _, text := range []string{
		"job $A", "job ${A}", "job *", `job "a"*`, "job ~", "A=1 job", "a\nb", "a; b", "a &", "! a", "a > b", "a | b", "a # why", "a `b`",
	} {
		require.False(t, Parse(text).IsPlain(), text)
	}
}
