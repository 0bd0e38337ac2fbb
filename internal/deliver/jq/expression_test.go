package jq

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
)

var order = []byte(`{"type":"OrderPlaced","payload":{"id":12345678901234567891,"total":500.10,"name":"Müller <&>","lines":[1,200]}}`)

// evaluate returns the only result of an expression for a JSON text.
func evaluate(t *testing.T, text string, document []byte) (result string, err error) {
	x, err := Compile(text)
	require.NoError(t, err)
	x.timeLimit = time.Hour // on a busy machine too, the steps end a loop
	require.NoError(t, WithDecoded(document, func(input any) {
		var body []byte
		body, _, err = x.Body(input)
		result = string(body)
	}))
	return result, err
}

func TestLoopsEnd(t *testing.T) {
	testkit.OnlyWhole(t)
	_, err := evaluate(t, `until(false; .)`, order)
	require.ErrorIs(t, err, errTooManySteps)
	x, err := Compile(`until(false; "x" * 1000000 | length)`)
	require.NoError(t, err)
	x.timeLimit = time.Millisecond
	_, err = x.Accepts(nil)
	require.EqualError(t, err, "the expression takes longer than 1ms")
}

func TestExpressionsAreChecked(t *testing.T) {
	for text, want := range map[string]string{`.type === 1`: "at byte 9", `nope(1)`: "nope/1", `$x`: "$x", `input`: "input", `import "a" as a; .`: "module", `include "a"; .`: "module"} {
		_, err := Compile(text)
		require.ErrorContains(t, err, want)
	}
}

func TestDatesWithAndWithoutAFraction(t *testing.T) {
	for _, text := range []string{`fromdate`, `fromdateiso8601`, `strptime("%Y-%m-%dT%H:%M:%SZ") | mktime`, `strptime("%FT%T%z") | mktime`, `strptime("%FT%T.%fZ") | mktime | floor`} {
		for _, at := range []string{`"2026-12-01T03:10:47Z"`, `"2026-12-01T03:10:47.5Z"`, `"2026-12-01T03:10:47.999999Z"`} {
			got, err := evaluate(t, text, []byte(at))
			require.NoError(t, err, text)
			require.Equal(t, "1796094647", got, "%s of %s", text, at)
		}
		for _, other := range []string{`"yesterday"`, `null`, `5`} {
			_, err := evaluate(t, text, []byte(other))
			require.Error(t, err, text)
		}
	}
}
