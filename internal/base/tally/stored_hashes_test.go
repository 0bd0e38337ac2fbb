package tally_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/tally"
)

func TestStoredHashes(t *testing.T) {
	require.Equal(t, "1:8eac53b3f14d71fe", tally.Of("01ARZ3NDEKTSV4RRFFQ69G5FAV").String())
}
