package broker

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

// TestStoredHashes pins values that released versions have stored or sent. They must never change.
func TestStoredHashes(t *testing.T) {
	assert.Equal(t, "order%2Eorder%2~22f88d844bb63e8e045469871ef98ae2", escapeToken(strings.Repeat("order.", 20), 48))
}
