package utc

import (
	"encoding/json"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestTimes(t *testing.T) {
	const inIndia, inUTC = `"2026-03-01T17:30:00+05:30"`, `"2026-03-01T12:00:00Z"`
	var local time.Time
	require.NoError(t, json.Unmarshal([]byte(inIndia), &local))
	type dated struct{ At time.Time }

	for name, c := range map[string]struct {
		document any
		want     string
	}{
		"nil":                 {nil, `null`},
		"time":                {local, inUTC},
		"pointer":             {&dated{local}, `{"At":` + inUTC + `}`},
		"embedded struct":     {struct{ dated }{dated{local}}, `{"At":` + inUTC + `}`},
		"unexported field":    {struct{ at time.Time }{local}, `{}`},
		"slice":               {[]*time.Time{&local, nil}, `[` + inUTC + `,null]`},
		"nil and empty slice": {[][]dated{nil, {}}, `[null,[]]`},
		"array":               {[1]time.Time{local}, `[` + inUTC + `]`},
		"map":                 {map[string]any{"a": local, "b": nil}, `{"a":` + inUTC + `,"b":null}`},
		"payload":             {json.RawMessage(inIndia), inIndia},
		"header":              {map[string]string{"a": local.Format(time.RFC3339)}, `{"a":` + inIndia + `}`},
	} {
		t.Run(name, func(t *testing.T) {
			original := encode(t, c.document)

			require.Equal(t, c.want, encode(t, Times(c.document)))
			require.Equal(t, original, encode(t, c.document), "the document is unchanged")
		})
	}
}

func encode(t *testing.T, document any) string {
	text, err := json.Marshal(document)
	require.NoError(t, err)
	return string(text)
}
