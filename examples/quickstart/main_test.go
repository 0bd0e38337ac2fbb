package main

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/node"
)

// TestQuickstart runs the program twice on one directory: the second run adds an
// order, and does not apply the first event again.
func TestQuickstart(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	dir := t.TempDir()

	require.NoError(t, run(ctx, dir))
	require.NoError(t, run(ctx, dir))

	n, err := node.Open(ctx, node.Options{Dir: dir})
	require.NoError(t, err)
	defer n.Close()
	var reserved int
	require.NoError(t, n.Store().Reader().QueryRowContext(ctx, `SELECT sum(qty) FROM reservations`).Scan(&reserved))
	require.Equal(t, 4, reserved, "two orders of two items")

	results, err := n.Store().Verify(ctx)
	require.NoError(t, err)
	for _, result := range results {
		require.True(t, result.OK, "%s: %s", result.Name, result.Detail)
	}
}
