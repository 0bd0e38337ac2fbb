package node_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/node"
)

// TestStopDuringStartPublishes: a program that appends an event and stops at once leaves it
// on the stream, although neither broker nor relay had started.
func TestStopDuringStartPublishes(t *testing.T) {
	n, err := node.Open(t.Context(), node.Options{Dir: t.TempDir(), DrainTimeout: time.Minute})
	require.NoError(t, err)
	defer n.Close()
	last := appendOne(t, n, "x", "Placed", 1)

	stopped, stop := context.WithCancel(t.Context())
	stop()
	require.NoError(t, n.Run(stopped))

	var published int64
	require.NoError(t, n.Store().Reader().QueryRow(`SELECT position FROM outlog_relay WHERE name = 'main'`).Scan(&published))
	require.Equal(t, last.Position, published)
}
