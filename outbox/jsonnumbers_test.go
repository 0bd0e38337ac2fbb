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

// roundTrip passes a payload through an upcaster that changes nothing. It returns the value that
// the upcaster saw, and the resulting payload.
func roundTrip[T any](t *testing.T, payload string) (decoded T, encoded string) {
	t.Helper()
	upcast := outbox.Upcaster(func(value T) (T, error) {
		decoded = value
		return value, nil
	})
	result, err := upcast([]byte(payload))
	require.NoError(t, err)
	return decoded, string(result)
}

// A number that a float64 would change becomes a json.Number. All others are float64, as in json.Unmarshal.
func TestUpcasterKeepsNumbers(t *testing.T) {
	const payload = `{"a":9007199254740993,"b":[{"c":12345678901234567890}],"d":0.12345678901234567891,` +
		`"e":1e999,"f":-0.5,"g":1766591234567890}`

	t.Run("in a map", func(t *testing.T) {
		decoded, encoded := roundTrip[map[string]any](t, payload)

		require.Equal(t, payload, encoded)
		require.Equal(t, json.Number("9007199254740993"), decoded["a"])
		require.Equal(t, -0.5, decoded["f"])
		require.Equal(t, 1766591234567890.0, decoded["g"])
	})

	t.Run("in an any", func(t *testing.T) {
		_, encoded := roundTrip[any](t, payload)

		require.Equal(t, payload, encoded)
	})

	t.Run("in the fields of a struct", func(t *testing.T) {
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
		const payload = `{"Any":9007199254740993,"Map":{"a":9007199254740993},"List":[9007199254740993],` +
			`"Raw":1.0,"Named":1,"Bytes":"YQ==","Next":null}`

		_, encoded := roundTrip[typed](t, payload)

		require.Equal(t, payload, encoded)
	})
}

func TestUpcasterRefusesTrailingData(t *testing.T) {
	upcast := outbox.Upcaster(func(value any) (any, error) { return value, nil })

	_, err := upcast([]byte(`{} {}`))

	require.Error(t, err)
}

func TestNumbersAreFloatsUnlessThatLosesDigits(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	scales := []float64{1, 1e-5, 1e10, 1e25, 1e300, 1e-300}

	for range 2000 {
		value := (random.Float64() - 0.5) * scales[random.IntN(len(scales))]

		shortestForm, err := json.Marshal(value)
		require.NoError(t, err)
		decoded, _ := roundTrip[any](t, string(shortestForm))
		require.Equal(t, value, decoded)

		longForm := fmt.Sprintf("%.25e", value)
		decoded, _ = roundTrip[any](t, longForm)
		if number, ok := decoded.(json.Number); ok {
			require.Equal(t, longForm, string(number))
		} else {
			require.Equal(t, value, decoded)
			require.Regexp(t, "0{5}e", longForm, "the extra digits are zeros")
		}
	}
}

func TestTinyNumbersAreCheap(t *testing.T) {
	payload := "[" + strings.Repeat("1e-999999,", 500) + "0e-999999]"

	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	_, encoded := roundTrip[any](t, payload)
	runtime.ReadMemStats(&after)

	require.Equal(t, strings.Replace(payload, "0e-999999", "0", 1), encoded)

	// Computing each number exactly would take 400 kB for its denominator, or 200 MB in all.
	const maxAllocatedBytes uint64 = 20 << 20
	require.Less(t, after.TotalAlloc-before.TotalAlloc, maxAllocatedBytes)
}
