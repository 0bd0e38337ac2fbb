package watermill

import (
	"strings"
	"testing"

	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/stretchr/testify/assert"
)

// TestStoredHashes pins values that released versions have stored or sent. They must never change.
func TestStoredHashes(t *testing.T) {
	assert.Equal(t, "billing/ordersordersordersordersordersordersordersorder~143f77b7", consumerName("billing", strings.Repeat("orders", 12)))
	assert.Equal(t, "2", defaultKey("orders", &message.Message{UUID: "message-1"}))
}
