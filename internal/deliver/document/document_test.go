package document_test

import (
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/deliver/document"
	"outlog/outbox"
)

// TestEventDocumentIsJSON: a payload that other readers of JSON would refuse is in
// payload_base64.
func TestEventDocumentIsJSON(t *testing.T) {
	for payload, field := range map[string]string{
		`{"a":"é"}`:           `"payload":{"a":"é"}`,
		"{\"a\":\"caf\xe9\"}": `"payload_base64":"eyJhIjoiY2Fm6SJ9"`,
		`{"a":`:               `"payload_base64":"eyJhIjo="`,
	} {
		text, err := json.Marshal(document.NewEvent(&outbox.Record{Payload: []byte(payload)}, true))
		require.NoError(t, err)
		require.Contains(t, string(text), field)
	}
}

// TestTextStaysText: text that happens to be valid JSON keeps its exact bytes.
func TestTextStaysText(t *testing.T) {
	text, err := json.Marshal(document.NewEvent(&outbox.Record{ContentType: "text/plain", Payload: []byte(" 42\n")}, true))
	require.NoError(t, err)
	require.Contains(t, string(text), `"payload":42,"payload_base64":"IDQyCg=="`)
}
