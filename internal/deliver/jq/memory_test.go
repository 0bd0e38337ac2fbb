package jq

import (
	"testing"

	"outlog/internal/dev/testkit"

	"github.com/itchyny/gojq"
	"github.com/stretchr/testify/require"
)

// TestExpressionsCannotUseUpMemory: each of these would take gigabytes.
func TestExpressionsCannotUseUpMemory(t *testing.T) {
	const many = `("x" * 100000) as $s | [range(20000) | $s] | `
	for _, when := range testkit.Sample([]string{
		`.type * 100000000`, `100000000 * .type`, `.type *= 100000000`, `reduce range(40) as $i (.type; . + .)`, `reduce range(40) as $i ([1]; . + .)`,
		`[] | .[400000000] = 1`, `{} | .a[4e8] |= 1`, `null | setpath([400000000]; 1)`, `[range(20000) | "a"] | join("x" * 100000)`,
		many + `add`, many + `tojson`, many + `"\(.)"`, many + `@csv`, many + `@base64`,
		many + `@json`, many + `@uri "\(.)"`, many + `{"\(.)": 1}`, many + `format("text")`, many + `join("")`, many + `map(. + "y")`,
		`[range(20000)] as $a | [range(20000) | $a] | flatten`,
	}) {
		_, err := evaluate(t, "("+when+") | length", order)
		require.ErrorContains(t, err, "8 MiB", when)
	}
}

// TestGuardsChangeNoResult compares with gojq alone.
func TestGuardsChangeNoResult(t *testing.T) {
	for _, text := range []string{
		`[(1, 2) * (10, 100)]`, `{a: {b: 1}} * {a: {c: 2}}`, `"ab" * 2`, `.payload.total * 2`, `def f: 3; f * f`, `.payload.lines[1] *= (2, 3)`, `"a" * "b"`,
		`.payload.lines[1 + 1] = 5`, `.payload["x"] |= 1`, `.payload.lines[:1] = []`, `setpath(["a", 2]; 1)`, `.payload.lines | add, add(.[] + 1), join("-"), @csv, @sh, @json`,
		`[[1, [2]]] | flatten, flatten(1)`, `@uri "a\(.payload.name)", @html "\(.payload.name)", (.type | @base64)`, `def add: 7; add`,
		`.type | @base64[1:], format("uri"), "\("a", "\(.)")"`, `null | add`, `{a: "x"} | join(",")`,
	} {
		query, err := gojq.Parse(text)
		require.NoError(t, err)
		plain, err := gojq.Compile(query)
		require.NoError(t, err)
		x, err := Compile(text)
		require.NoError(t, err)
		var results [2][]any
		for i, code := range []*gojq.Code{plain, x.code} {
			input, err := decode(order)
			require.NoError(t, err)
			err = (&Expression{code, maxExpressionTime}).run(input, func(v any) bool { results[i] = append(results[i], v); return true })
			results[i] = append(results[i], err)
		}
		require.Equal(t, results[0], results[1], text)
	}
}
