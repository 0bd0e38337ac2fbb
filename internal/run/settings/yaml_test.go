package settings

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestNestingIsLimited(t *testing.T) {
	for name, nested := range map[string]func(depth int) string{
		"brackets": func(depth int) string { return strings.Repeat("[", depth) + strings.Repeat("]", depth) },
		"braces":   func(depth int) string { return strings.Repeat("{a: ", depth) + "1" + strings.Repeat("}", depth) },
		"dashes":   func(depth int) string { return strings.Repeat("- ", depth) + "1" },
		"indentation": func(depth int) (text string) {
			for i := range depth {
				text += strings.Repeat(" ", i) + "a:\n"
			}
			return text
		},
	} {
		_, err := parseYAML("outlog.yaml", []byte(nested(maxNesting)))
		require.NoError(t, err, name)
		_, err = parseYAML("outlog.yaml", []byte(nested(maxNesting+1)))
		require.ErrorContains(t, err, "nested more than 200 levels", name)
	}

	_, err := parseYAML("outlog.yaml", []byte(strings.Repeat("- a: [{b: '[['}] # [\n  c:\n    - 1\n", 500)))
	require.NoError(t, err, "a long file is not deep")
}

func TestVeryDeepNestingIsRefused(t *testing.T) {
	for _, opener := range []string{"[", "- "} {
		_, err := parseYAML("outlog.yaml", []byte(strings.Repeat(opener, maxFileBytes/2)))

		require.ErrorContains(t, err, "nested more than 200 levels", opener)
	}
}

func TestAliasesAreNotExpanded(t *testing.T) {
	const levels = 60 // Expanded, the last list would have 2^60 items.
	text := "a0: &a0 [x]\n"
	for i := range levels {
		text += fmt.Sprintf("a%d: &a%[1]d [*a%d, *a%[2]d]\n", i+1, i)
	}

	file, err := parseYAML("outlog.yaml", []byte(text))

	require.NoError(t, err)
	require.Same(t, file.get("a59"), file.get("a60").items[1])
}

func TestValueKeepsItsText(t *testing.T) {
	tests := []struct{ name, yaml, want string }{
		{name: "tabs in plain text", yaml: "a:\t25 6\t* * *\t# why", want: "25 6\t* * *"},
		{name: "a tab in quotes", yaml: "a: 'x\ty'", want: "x\ty"},
		{name: "a tab in a block", yaml: "a: |\n  x\n  \ty\n", want: "x\n\ty\n"},
		{name: "a tab in braces", yaml: "{ a: x\ty }", want: "x\ty"},
		{name: "a URL in braces", yaml: "{ a: http://crm:80/?b=1&c=2#d }", want: "http://crm:80/?b=1&c=2#d"},
		{name: "a reference in braces", yaml: "{ a: env:TOKEN }", want: "env:TOKEN"},
		{name: "a port in braces", yaml: "{ a: :8443 }", want: ":8443"},
		{name: "a number", yaml: "a: 010", want: "010"},
		{name: "Windows line ends", yaml: "# why\r\na: |\r\n  x\r\n  y\r\n", want: "x\ny\n"},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			file, err := parseYAML("outlog.yaml", []byte(test.yaml))

			require.NoError(t, err)
			require.Equal(t, test.want, file.get("a").text)
		})
	}
}

func TestSyntaxErrorHasItsLineAndItsCure(t *testing.T) {
	tests := []struct {
		name, yaml string
		line       int
		want       string
	}{
		{name: "no colon after a first key", yaml: "a:\n  crm\n\n    pull: true\n", line: 2, want: expectedKeyAndValue},
		{name: "no colon after a later key", yaml: "a:\n  b: 1\n  crm\n    pull: true\n", line: 3, want: expectedKeyAndValue},
		{name: "no colon before a value", yaml: "database app.db\nb: 1\n", line: 1, want: expectedKeyAndValue},
		{name: "no space after a colon", yaml: "database:app.db\nb: 1\n", line: 1, want: expectedKeyAndValue},
		{name: "no space in braces", yaml: "a: 1\nb: {pull:true}\n", line: 2, want: expectedKeyAndValue},
		{name: "too much indentation", yaml: "a: 1\n  b: 2\n", line: 2, want: wrongIndentation},
		{name: "too little indentation", yaml: "a:\n    b: 1\n  c: 2\n", line: 3, want: wrongIndentation},
		{name: "an open quote", yaml: "a: 'x\nb: 2\n", line: 1, want: "the quote is not closed"},
		{name: "an open bracket", yaml: "a: [x\nb: 2\n", line: 1, want: "the bracket is not closed"},
		{name: "a quoted program", yaml: `command: "$HOME/job" nightly`, line: 1, want: useBlockForCommand},
		{name: "a test", yaml: "command: [ -x job ] && ./job", line: 1, want: useBlockForCommand},
		{name: "a header", yaml: `command: curl -H "Accept: text/csv"`, line: 1, want: useBlockForCommand},
		{name: "a group", yaml: "command: { a; b; } > log", line: 1, want: useBlockForCommand},
		{name: "a dash in a list", yaml: "command: [cat, -]", line: 1, want: `needs quotes: "-"`},
		{name: "a negated command", yaml: "command: ! ./job", line: 1, want: "begins with !"},
		{name: "a comment without a space", yaml: "a: {b: 1}# why", line: 1, want: "a space before its #"},
		{name: "a hidden line break", yaml: "a: 1\n# not \u2028b: 2", line: 2, want: invisibleCharacter},
		{name: "an alias in its own anchor", yaml: "a: &x [*x]", line: 1, want: noSuchAnchor},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			_, err := parseYAML("outlog.yaml", []byte(test.yaml))

			require.ErrorContains(t, err, test.want)
			require.Equal(t, test.line, Errors(err)[0].Line)
		})
	}
}
