package node

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

// TestStoredHashes pins values that released versions have stored or sent. They must never change.
func TestStoredHashes(t *testing.T) {
	assert.Equal(t, "7-abd8031a4e9611b9", formatBookmark(7, "01ARZ3NDEKTSV4RRFFQ69G5FAV", 1_800_000_000_000_000))
}
