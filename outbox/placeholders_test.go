package outbox

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestUnnumberedPlaceholders(t *testing.T) {
	query, args := unnumbered(`SELECT ?2, ?1, ?, ?2`, []any{"a", "b", "c"})

	require.Equal(t, `SELECT ?, ?, ?, ?`, query)
	require.Equal(t, []any{"b", "a", "c", "b"}, args)
}
