package intakestate

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

// TestStoredHashes pins values that released versions have stored or sent. They must never change.
func TestStoredHashes(t *testing.T) {
	const uuid = "0190F3A2-7B4C-4D5E-8F60-123456789ABC"
	createdAt := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	key, _ := CanonicalKey(uuid)

	assert.Equal(t, "01KDYAK34815XQ1J4EM49SKR5T", EventIDFromKey(uuid, createdAt).String())
	assert.Equal(t, int64(-6420739569534621206), Hash64(key))
	assert.Equal(t, int64(-5729446518223184485), Hash64("42"))
}
