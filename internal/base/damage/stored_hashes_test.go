package damage

import (
	"database/sql/driver"
	"testing"

	"github.com/stretchr/testify/assert"
)

// TestStoredHashes pins values that released versions have stored or sent. They must never change.
func TestStoredHashes(t *testing.T) {
	values := []driver.Value{
		int64(9), "id", "order", "17", int64(3), int64(4), "Placed", int64(2),
		"application/json", []byte(`{"cents":100}`), `{"user":"anna"}`, int64(5), nil,
	}

	assert.Equal(t, int64(-497491660), Checksum(values))

	// The driver of version 0.9 returned an empty payload as a nil slice.
	values[payloadIndex] = []byte(nil)
	ofNil := Checksum(values)
	values[payloadIndex] = []byte{}
	assert.Equal(t, ofNil, Checksum(values))
}
