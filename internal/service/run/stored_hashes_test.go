package run

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"outlog/internal/deliver/webhook"
)

// TestStoredHashes pins values that released versions have stored or sent. They must never change.
func TestStoredHashes(t *testing.T) {
	secret, err := webhook.ParseSecret("whsec_" + strings.Repeat("abcd", 8))
	require.NoError(t, err)

	assert.Equal(t, "652fcc3f5dc1698110cbb426b863654a8a7e1cfea73e3fed923d8bf96c584f3a\n", hashOf(secret))
}
