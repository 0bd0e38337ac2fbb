package web

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

// TestStoredHashes pins values that released versions have stored or sent. They must never change.
func TestStoredHashes(t *testing.T) {
	assert.Equal(t, "4ca6c1b335a90272504cc8820a55276a83ade603665eeaf621191ce98e37e636", cookieMAC("token", "cookie"))
}
