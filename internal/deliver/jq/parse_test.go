package jq

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestNestingIsLimited(t *testing.T) {
	for before, after := range map[string]string{"[": "]", "(": ")", "{a:": "}", `"\(`: `)"`, "- ": "", "try ": "", "if . then ": " end", "def f: ": "; f", "": "[0]"} {
		nested := func(depth int) string { return strings.Repeat(before, depth) + "1" + strings.Repeat(after, depth) }
		_, err := Compile(nested(maxNesting/2 - 1)) // An interpolation counts as two levels.
		require.NoError(t, err, before)
		_, err = Compile(nested(maxNesting))
		require.ErrorIs(t, err, errNesting, before)
	}

	for _, link := range []string{"1, ", ". | ", ". as $x | "} {
		_, err := Compile(strings.Repeat(link, 1000) + "1")
		require.NoError(t, err, link)
		_, err = Compile(strings.Repeat(link, maxChain+1) + "1")
		require.ErrorIs(t, err, errChain, link)
	}
	_, err := Compile("if . then 1 " + strings.Repeat("elif . then 1 ", maxChain+1) + "end")
	require.ErrorIs(t, err, errChain)
}
