package retry

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

// TestStoredHashes pins values that released versions have stored or sent. They must never change.
func TestStoredHashes(t *testing.T) {
	assert.Equal(t, "aabaca96d205", Fingerprint(0, `order 01JABCDEF0 of "anna" failed after 3 tries at 0xc000123`))
	assert.Equal(t, "14979ebb7af1", Fingerprint(500, "answered 500 Internal Server Error\nthe body"))
}
