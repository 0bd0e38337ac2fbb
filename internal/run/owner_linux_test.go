package run

import (
	"log/slog"
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/node"
)

// Root may run beside another user's file, and is told what that user will need. It may not
// run in that user's log.
func TestRunAsRoot(t *testing.T) {
	testkit.NeedsRoot(t)
	a := newApp(t)
	c := a.config("")
	s := launch(t, c)
	s.stop()
	require.Zero(t, s.logged.With("chown -R"))

	require.NoError(t, os.Chown(c.Databases[0], 4711, 4711))
	s = launch(t, c)
	s.stop()
	require.Equal(t, 1, s.logged.With("chown -R 4711 "+c.Dir))

	require.NoError(t, os.Chown(node.DatabasePath(c.Dir), 4711, 4711))
	_, err := Open(t.Context(), c, Options{Logger: slog.New(slog.DiscardHandler)})
	require.ErrorContains(t, err, "belongs to 4711")
}
