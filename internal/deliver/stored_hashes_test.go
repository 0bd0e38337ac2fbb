package deliver

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"outlog/internal/deliver/kind"
)

// TestStoredHashes pins values that released versions have stored or sent. They must never change.
func TestStoredHashes(t *testing.T) {
	batch := []kind.Event{{ID: "first", Body: []byte("1")}, {ID: "second", Body: []byte("2")}}

	assert.Equal(t, "batch_da83f63e1a473003712c18f5afc5a790", newBatchRequest(batch).ID)
}
