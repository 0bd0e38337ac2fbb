package orders

import (
	"encoding/hex"
	"testing"

	"github.com/stretchr/testify/assert"
)

// TestStoredHashes pins values that released versions have stored or sent. They must never change.
func TestStoredHashes(t *testing.T) {
	assert.Equal(t, "ff09df20566ab9dc6fdc17795530cecb9ecc60f42ded8a45faec90afeeb76985",
		hex.EncodeToString(hashRequest("cancel", 17)))
}
