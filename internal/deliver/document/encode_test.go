package document

import (
	"encoding/json"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/outbox"
)

// TestRandomEventsEncodeAsTheirStruct: the short way changes no byte of a document.
func TestRandomEventsEncodeAsTheirStruct(t *testing.T) {
	random := rand.New(rand.NewPCG(testkit.Seed(t), 0))
	odd := []string{`"`, `\`, `<`, `&`, "\u2028", "é", "\xff", "\n", " ", `","`, `":"`, `","a":"`, `}`, `\u003c`, "\x7f"}
	text := func(s string) string {
		if at := random.IntN(len(s) + 1); random.IntN(8) == 0 {
			return s[:at] + odd[random.IntN(len(odd))] + s[at:]
		}
		return s
	}
	oneOf := func(texts ...string) string { return text(texts[random.IntN(len(texts))]) }
	short := 0
	for range 20_000 {
		r := &outbox.Record{Position: random.Int64(), EventID: text("01J"), AggregateType: text("order"), AggregateID: text("7"), Type: text("Paid"), SchemaVersion: 1,
			ContentType: text("application/json"), CreatedAt: time.UnixMicro(random.Int64N(1 << 55)).UTC(),
			RawHeaders: oneOf(`{}`, `{"a":""}`, `{"a":"1","b":"2"}`, `{"b":"1","a":"2"}`, `{"a":"1","a":"2"}`, `{"}`),
			Payload:    []byte(oneOf(``, `null`, `{"a": [1.50, "text"]}`, `"text"`))}
		got, err := Encode(r)
		if _, invalid := r.Headers(); invalid != nil {
			require.Error(t, err, "%+v", r)
			continue
		}
		want, _ := json.Marshal(NewEvent(r, true))
		require.Equal(t, string(want), string(got))
		if encodeFast(r) != nil {
			short++
		}
	}
	require.Greater(t, short, 1000)
}
