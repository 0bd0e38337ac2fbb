package main

import (
	"encoding/hex"
	"testing"

	"github.com/stretchr/testify/require"
)

// The hash is stored in post_keys, so it must never change.
func TestRequestHashIsStable(t *testing.T) {
	require.Equal(t, "1f3af925e7a5d9c767f29b30cd9968d029fa602a71f573b61d50f9a5db8591f0", hex.EncodeToString(requestHash("star", "hello")))
}
