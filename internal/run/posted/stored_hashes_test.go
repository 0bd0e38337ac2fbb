package posted

import (
	"encoding/hex"
	"testing"

	"github.com/stretchr/testify/assert"
)

// TestStoredHashes pins values that released versions have stored or sent. They must never change.
func TestStoredHashes(t *testing.T) {
	e := event{Source: "/till", SourceID: "17"}

	assert.Equal(t, "870e97e2368a2f98bba33c694b3ff96d", hex.EncodeToString(e.dedupKey()))
}
