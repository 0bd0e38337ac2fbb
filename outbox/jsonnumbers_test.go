package outbox_test

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"runtime"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/outbox"
)

// through leads a payload through an upcaster on values of type T that adds nothing.
func through[T any](t *testing.T, payload string, look func(*T)) string {
	t.Helper()
	out, err := outbox.Upcaster(func(v T) (T, error) {
		if look != nil {
			look(&v)
		}
		return v, nil
	})([]byte(payload))
	require.NoError(t, err)
	return string(out)
}

// TestUpcasterKeepsNumbers: those that a float64 would change, wherever a map or an any
// holds them. The others are float64, as json.Unmarshal has it.
func TestUpcasterKeepsNumbers(t *testing.T) {
	const payload = `{"a":9007199254740993,"b":[{"c":12345678901234567890}],"d":0.12345678901234567891,"e":1e999,"f":-0.5,"g":1766591234567890}`
	require.Equal(t, payload, through(t, payload, func(v *map[string]any) {
		require.Equal(t, []any{-0.5, 1766591234567890.0, json.Number("9007199254740993")}, []any{(*v)["f"], (*v)["g"], (*v)["a"]})
		(*v)["f"] = -0.5
	}))
	require.Equal(t, payload, through[any](t, payload, nil))
	type embedded struct{ Any any }
	type typed struct {
		embedded
		Map   map[string]any
		List  []any
		Raw   json.RawMessage
		Named json.Number
		Bytes []byte
		Next  *typed
	}
	const structured = `{"Any":9007199254740993,"Map":{"a":9007199254740993},"List":[9007199254740993],"Raw":1.0,"Named":1,"Bytes":"YQ==","Next":null}`
	require.Equal(t, structured, through[typed](t, structured, nil))
	_, err := outbox.Upcaster(func(v any) (any, error) { return v, nil })([]byte(`{} {}`))
	require.Error(t, err)
}

// TestNumbersAreFloatsWhereTheyCan: whatever float64 another program has written.
func TestNumbersAreFloatsWhereTheyCan(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	for range 2000 {
		f := (r.Float64() - 0.5) * []float64{1, 1e-5, 1e10, 1e25, 1e300, 1e-300}[r.IntN(6)]
		text, err := json.Marshal(f)
		require.NoError(t, err)
		for _, form := range []string{string(text), fmt.Sprintf("%.25e", f)} {
			through(t, form, func(v *any) {
				if form == string(text) {
					require.Equal(t, f, *v)
				} else if n, ok := (*v).(json.Number); ok {
					require.Equal(t, form, string(n))
				} else {
					require.Equal(t, f, *v)
					require.Regexp(t, "0{5}e", strings.TrimSpace(form))
				}
			})
		}
	}
}

// TestTinyNumbersAreCheap: a payload full of them holds up no consumer.
func TestTinyNumbersAreCheap(t *testing.T) {
	payload := "[" + strings.Repeat("1e-999999,", 500) + "0e-999999]"
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	require.Equal(t, strings.Replace(payload, "0e-999999", "0", 1), through[any](t, payload, nil))
	runtime.ReadMemStats(&after)

	// Computing each number exactly would take 400 kB for its denominator, or 200 MB in all.
	const maxAllocatedBytes uint64 = 20 << 20
	require.Less(t, after.TotalAlloc-before.TotalAlloc, maxAllocatedBytes)
}
