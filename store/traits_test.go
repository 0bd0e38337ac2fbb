package store

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestIndentedSelectIsReadOnly(t *testing.T) {
	require.False(t, traitsOf("\n\t\tSELECT 1\n\t\tFROM outbox").writes)
	require.True(t, traitsOf("\n\t\tSELECT 1; DELETE FROM orders").writes)
	require.True(t, traitsOf("\n\t\tDELETE FROM orders").writes)
}
