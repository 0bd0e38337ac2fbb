package fleet

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

// TestStoredHashes pins values that released versions have stored or sent. They must never change.
func TestStoredHashes(t *testing.T) {
	assert.Equal(t, "14cd3ed8232d21be", PeerID("shop", "wss://hq.example"))
}
