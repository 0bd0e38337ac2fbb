package node_test

import (
	"os"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"modernc.org/sqlite"

	"outlog/internal/base/platform"
	"outlog/node"
	"outlog/store"
)

// closedNode returns the options of a node that was opened once.
func closedNode(t *testing.T) node.Options {
	opts := node.Options{Dir: t.TempDir(), NoBroker: true}
	n, err := node.Open(t.Context(), opts)
	require.NoError(t, err)
	require.NoError(t, n.Close())
	return opts
}

// Each connection parses the schema, which is most of the cost of Open.
func TestRestartOpensFewConnections(t *testing.T) {
	opts := closedNode(t)
	var connections atomic.Int64
	sqlite.RegisterConnectionHook(func(_ sqlite.ExecQuerierContext, dsn string) error {
		if strings.Contains(dsn, t.Name()) {
			connections.Add(1)
		}
		return nil
	})

	n, err := node.Open(t.Context(), opts)
	require.NoError(t, err)
	defer n.Close()

	const checkWriterAndReader = 3
	require.EqualValues(t, checkWriterAndReader, connections.Load())
}

func TestRestartRefusesAForeignFile(t *testing.T) {
	const text = "These notes have replaced the database."
	opts := closedNode(t)
	path := node.DatabasePath(opts.Dir)
	require.NoError(t, os.WriteFile(path, []byte(text), 0o600))

	_, err := node.Open(t.Context(), opts)

	require.ErrorIs(t, err, store.ErrForeign)
	require.False(t, platform.MayBeOwned(path))
	content, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, text, string(content))
}
