package copier

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// With another sum, an upgrade would upload every page again.
func TestStoredSumOfAPage(t *testing.T) {
	key := sumKey{1, 2, 3}
	require.Equal(t, uint64(0xf2496c2ea887c986), key.sumOf([]byte("a page")))
}
