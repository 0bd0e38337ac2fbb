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
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	dir := t.TempDir()
	require.Equal(t, "event 1 is applied, 2 are reserved", run(ctx, dir))
	require.Equal(t, "event 2 is applied, 4 are reserved", run(ctx, dir))

	n, err := node.Open(ctx, node.Options{Dir: dir})
	require.NoError(t, err)
	defer n.Close()
	results, err := n.Store().Verify(ctx)
	require.NoError(t, err)
	for _, r := range results {
		require.True(t, r.OK, "%s: %s", r.Name, r.Detail)
	}
}
