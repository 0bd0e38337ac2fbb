package uplink

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

// TestStoredHashes pins values that released versions have stored or sent. They must never change.
func TestStoredHashes(t *testing.T) {
	assert.Equal(t, "9WmobTwsjX3aJrXb6iC9XBnus138Y_23JLrE8hwieFA", keyFingerprint([]byte("public key")))
}
