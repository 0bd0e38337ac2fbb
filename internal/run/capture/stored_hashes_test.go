package capture

import (
	"encoding/hex"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

// TestStoredHashes pins values that released versions have stored or sent. They must never change.
func TestStoredHashes(t *testing.T) {
	var key []byte
	for _, value := range []any{nil, int64(-17), 1.5, "a/b", []byte{0xff}} {
		key = pack(key, value, true)
	}
	longID := aggregateID(pack(nil, strings.Repeat("x", 1000), true))

	assert.Equal(t, "6e6921723ff80000000000007403612f626201ff", hex.EncodeToString(key))
	assert.Equal(t, "%null/-17/1.5/a%2Fb/ff", aggregateID(key))
	assert.Equal(t, "~44f8354494a5ba03ba1792a8d3e9c534", strings.TrimLeft(longID, "x"))
	assert.Equal(t, 400, len(longID))
	assert.Equal(t, "640555c64d0fcd6f9d5f7c828093857e3fdfda68478bb4e9bd24d481ef391c7804e8", hex.EncodeToString(pack(nil, digestOf([]byte("photo")), false)))

	// The driver of version 0.9 returned an empty BLOB as a nil slice.
	for _, emptyBlob := range [][]byte{nil, {}} {
		assert.Equal(t, "6200", hex.EncodeToString(pack(nil, emptyBlob, true)))
	}
}
