package cli

import (
	"context"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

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
		require.Zero(t, run(ctx, []string{"status", "--dir", dir, "--watch", "--json"}, output{out, out}))
		require.Zero(t, out.left)
		require.Equal(t, 9*time.Second, time.Since(began))
	})
}

// TestTrend: what --watch says of a part's progress.
func TestTrend(t *testing.T) {
	require.Equal(t, []string{"100/s", "100/s, caught up in 10s", "0.00/s, falls behind", "0.00/s", "5.00/s"},
		[]string{trendText(2, 200, 0, 5), trendText(1, 100, 1000, 1100), trendText(1, 0, 10, 5), trendText(1, -7, 3, 3), trendText(2, 10, 10, 10)})
}
