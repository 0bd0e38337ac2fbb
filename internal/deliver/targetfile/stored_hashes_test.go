package targetfile

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"outlog/internal/base/datadir"
)

// TestStoredHashes pins values that released versions have stored or sent. They must never change.
func TestStoredHashes(t *testing.T) {
	assert.Equal(t, "secret-9261ceef0b969e70", Path("", datadir.Secret, "crm"))
}
