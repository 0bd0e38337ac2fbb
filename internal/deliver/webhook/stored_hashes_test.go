package webhook

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

// TestStoredHashes pins values that released versions have stored or sent. They must never change.
func TestStoredHashes(t *testing.T) {
	secrets := []Secret{{key: []byte("an example key")}}

	assert.Equal(t, "v1,lyWd78RO1DF+bKr3jSY+XyecwxScTh/DzokII0scqxU=", sign(secrets, "id", time.Unix(1_700_000_000, 0), []byte("{}")))
}
