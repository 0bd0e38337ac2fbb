package settings

import (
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
