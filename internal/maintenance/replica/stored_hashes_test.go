package replica

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// With another name, a log would not find its claims, and refuse to start.
func TestStoredNameOfAnAddress(t *testing.T) {
	require.Equal(t, "03f55df0", Address{Bucket: "bucket", Path: "/shop"}.StateName())
}
