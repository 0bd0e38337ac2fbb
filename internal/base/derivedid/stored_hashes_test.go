package derivedid

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

// TestStoredHashes pins values that released versions have stored or sent. They must never change.
func TestStoredHashes(t *testing.T) {
	input := Input{Consumer: "billing", EventID: "01JABCDEFGHJKMNPQRSTVWXYZ0", CreatedAt: time.Unix(1_700_000_000, 0)}

	assert.Equal(t, "01HF7YAT004RYCYBP8MV8QXRZ1", input.ID(ContentHash{1, 2, 3}, 0))
	assert.Equal(t, "01HF7YAT004RYCYBP8MR1DB4AT", input.ID(ContentHash{1, 2, 3}, 1))
	assert.Equal(t, "01HF7YAT00Q3D9FW3106929G0R", input.LegacyID(1))
}
