package fleet

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestDecodeRequest: a question comes back as it was, and one that would fill the memory is refused.
func TestDecodeRequest(t *testing.T) {
	q := Request{Verb: "take", LogName: "A", Seq: 7, Events: []Event{{Position: 1, ID: "x", Payload: []byte("{}")}, {Position: 2, ID: "y", Payload: []byte{0, 0xff}}}}
	data, err := q.Encode()
	require.NoError(t, err)
	back, err := DecodeRequest(data)
	require.NoError(t, err)
	require.Equal(t, &q, back)

	_, err = DecodeRequest(compressor.EncodeAll(make([]byte, MaxBytes+1), nil))
	require.Error(t, err)
	many := Request{Events: make([]Event, maxEvents+1)}
	data, err = many.Encode()
	require.NoError(t, err)
	_, err = DecodeRequest(data)
	require.Error(t, err)
}

// TestResponseMustFitItsRequest: only an answer that fits the question is believed.
func TestResponseMustFitItsRequest(t *testing.T) {
	q := Request{Verb: "take", Events: make([]Event, 2)}
	for _, want := range []Response{{Exists: true, Stored: 2, LastSeq: 9}, {Exists: true, Stored: 1, Error: CodeRefused}, {Error: CodeUnavailable, Reason: "busy"}} {
		text, err := json.Marshal(want)
		require.NoError(t, err)
		got, err := q.decodeResponse(text)
		require.NoError(t, err)
		require.Equal(t, want, got)
	}
	for _, text := range []string{"", "+OK", "null", "{}", `{"stream":"AUDIT","seq":1}`, `{"error":"busy"}`, `{"error":{"code":503}}`,
		`{"exists":true}`, `{"exists":true,"stored":3}`, `{"exists":true,"stored":-1,"error":"refused"}`, strings.Repeat("\x1b", 1<<20)} {
		_, err := q.decodeResponse([]byte(text))
		require.ErrorContains(t, err, "is not from headquarters")
		require.Less(t, len(err.Error()), 500)
		require.NotContains(t, err.Error(), "\x1b")
	}
}
