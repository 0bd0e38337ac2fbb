package outbox

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
)

// TestStoredHashes pins values that released versions have stored or sent. They must never change.
func TestStoredHashes(t *testing.T) {
	record := &Record{
		AggregateType: "order",
		AggregateID:   "17",
		Type:          "Placed",
		SchemaVersion: 2,
		ContentType:   "application/json",
		Payload:       []byte(`{"cents":100}`),
		RawHeaders:    "{}",
	}

	assert.Equal(t, "819bea8fba85dba483089b5b07a3bfe64112a841bc2d5d974f147d279f17494a",
		fmt.Sprintf("%x", hashContent(record)))

	receipt := newReceipt("01JABCDEFGHJKMNPQRSTVWXYZ0", record, hashContent(record))
	assert.Equal(t, int64(2948659644352198140), receipt.AggregateHash)
	assert.Equal(t, int64(-9107427918396138588), receipt.ContentHash)

	record.RawHeaders = `{"user":"anna","occurred_at":"2026-01-01T00:00:00Z","not_before":"2026-02-01T00:00:00Z",` +
		`"outlog_supersedes":"2026-01-01T00:00:00Z","source_event_id":"7","source_row":"7",` +
		`"traceparent":"00-1-2-01","tracestate":"a=b"}`
	assert.Equal(t, "5dbb301c15887bccee5c616cd669e71e810c50f06b99876a36fa539278c0f107",
		fmt.Sprintf("%x", hashContent(record)))
}
