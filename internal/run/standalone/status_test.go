package standalone

import (
	"context"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/cli"
	"outlog/store"
)

// cancellingWriter cancels a context after a given number of writes.
type cancellingWriter struct {
	left   int
	cancel context.CancelFunc
}

func (d *cancellingWriter) Write(p []byte) (int, error) {
	if d.left--; d.left == 0 {
		d.cancel()
	}
	return len(p), nil
}

// TestStatusWatch: a document a second, until interrupted, which is no failure.
func TestStatusWatch(t *testing.T) {
	dir := t.TempDir()
	db, err := store.Open(t.Context(), store.Options{Path: filepath.Join(dir, "outlog.db")})
	require.NoError(t, err)
	require.NoError(t, db.Close())
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		out := &cancellingWriter{10, cancel}
		began := time.Now()
		require.Zero(t, run(ctx, []string{"status", "--dir", dir, "--watch", "--json"}, cli.Output{Out: out, Err: out}))
		require.Zero(t, out.left)
		require.Equal(t, 9*time.Second, time.Since(began))
	})
}
