package node_test

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/node"
	"outlog/relay"
	"outlog/store"
)

// replaceWith puts a copy made earlier in the place of a directory.
func replaceWith(t *testing.T, dir, copied string) {
	t.Helper()
	require.NoError(t, os.RemoveAll(dir))
	require.NoError(t, os.CopyFS(dir, os.DirFS(copied)))
}

// copyDataDir copies a stopped node's directory.
func copyDataDir(t *testing.T, dir string) string {
	t.Helper()
	to := filepath.Join(t.TempDir(), "kept")
	require.NoError(t, os.CopyFS(to, os.DirFS(dir)))
	return to
}

// appendWithoutBroker appends events while neither relay nor broker runs.
func appendWithoutBroker(t *testing.T, dir string, events int) {
	t.Helper()
	n, err := node.Open(t.Context(), node.Options{Dir: dir, NoBroker: true})
	require.NoError(t, err)
	for i := range events {
		appendOne(t, n, "other", "Placed", i)
	}
	require.NoError(t, n.Close())
}

// publishMore appends events and waits until they are on the stream.
func publishMore(t *testing.T, dir string, events int) {
	t.Helper()
	n, stop := start(t, node.Options{Dir: dir}, recorder("a", "Placed"))
	for i := range events {
		appendOne(t, n, "1", "Placed", i)
	}
	requireStreamAgrees(t, n)
	stop()
}

// onStream does something to the stream while no relay runs.
func onStream(t *testing.T, dir string, do func(ctx context.Context, n *node.Node)) {
	t.Helper()
	onStreamOf(t, node.Options{Dir: dir}, do)
}

// onStreamOf is onStream for a node with other options.
func onStreamOf(t *testing.T, o node.Options, do func(ctx context.Context, n *node.Node)) {
	t.Helper()
	n, err := node.Open(t.Context(), o)
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- n.Broker().Run(ctx) }()
	require.NoError(t, n.Broker().WaitUp(ctx))
	do(ctx, n)
	cancel()
	require.NoError(t, testkit.Receive(t, ended))
	require.NoError(t, n.Close())
}

func eventuallyEmpty(t *testing.T, n *node.Node) {
	t.Helper()
	require.Eventually(t, func() bool {
		tail, err := n.Broker().Tail(t.Context())
		return err == nil && tail.Exists && tail.FirstSeq > tail.LastSeq
	}, testkit.Limit, 10*time.Millisecond)
}

// TestStreamAndLogDiverge makes stream and log diverge in every way other than damage:
// crashes, restored copies, and other NATS clients.
func TestStreamAndLogDiverge(t *testing.T) {
	cases := []struct {
		name       string
		wantRepair bool
		diverge    func(t *testing.T, dir string)
	}{
		{name: "equal", diverge: func(*testing.T, string) {}},
		{
			name:       "ahead: the cursor was not stored",
			wantRepair: true,
			diverge: func(t *testing.T, dir string) {
				n, err := node.Open(t.Context(), node.Options{Dir: dir, NoBroker: true})
				require.NoError(t, err)
				require.NoError(t, n.Update(t.Context(), func(tx *store.Tx) error {
					_, err := tx.ExecContext(t.Context(), `
						UPDATE outlog_relay SET position = 2, stream_seq = 2,
							event_id = (SELECT event_id FROM outbox WHERE position = 2);
						DELETE FROM outlog_publications;
						INSERT INTO outlog_publications VALUES (1, 2, 1, 2, 0)`)
					return err
				}))
				require.NoError(t, n.Close())
			},
		},
		{
			name:       "ghosts: the power cut took events that were published, their positions were given out again",
			wantRepair: true,
			diverge: func(t *testing.T, dir string) {
				older := copyDataDir(t, dir)
				publishMore(t, dir, 3)
				replaceDatabase(t, dir, older)
				appendWithoutBroker(t, dir, 3)
			},
		},
		{
			name:       "ghosts: some positions were given out again",
			wantRepair: true,
			diverge: func(t *testing.T, dir string) {
				older := copyDataDir(t, dir)
				publishMore(t, dir, 3)
				replaceDatabase(t, dir, older)
				appendWithoutBroker(t, dir, 1)
			},
		},
		{
			name:       "an older database beside a newer stream",
			wantRepair: true,
			diverge: func(t *testing.T, dir string) {
				older := copyDataDir(t, dir)
				publishMore(t, dir, 3)
				replaceDatabase(t, dir, older)
			},
		},
		{
			name:       "an older stream beside a newer database",
			wantRepair: true,
			diverge: func(t *testing.T, dir string) {
				older := copyDataDir(t, dir)
				publishMore(t, dir, 3)
				replaceWith(t, filepath.Join(dir, "jetstream"), filepath.Join(older, "jetstream"))
			},
		},
		{
			name:       "both older",
			wantRepair: false,
			diverge: func(t *testing.T, dir string) {
				older := copyDataDir(t, dir)
				publishMore(t, dir, 3)
				replaceWith(t, dir, older)
			},
		},
		{
			name:       "both older, the stream more so",
			wantRepair: true,
			diverge: func(t *testing.T, dir string) {
				oldest := copyDataDir(t, dir)
				publishMore(t, dir, 3)
				older := copyDataDir(t, dir)
				publishMore(t, dir, 3)
				replaceWith(t, dir, older)
				replaceWith(t, filepath.Join(dir, "jetstream"), filepath.Join(oldest, "jetstream"))
			},
		},
		{
			name:       "recreated by another client",
			wantRepair: true,
			diverge: func(t *testing.T, dir string) {
				onStream(t, dir, func(ctx context.Context, n *node.Node) {
					require.NoError(t, n.Broker().Publisher().Recreate(ctx, 1))
				})
			},
		},
		{
			name:       "deleted by another client",
			wantRepair: true,
			diverge: func(t *testing.T, dir string) {
				onStream(t, dir, func(ctx context.Context, n *node.Node) {
					// The call returns an error, because the response is not that of a publish.
					_ = n.Broker().PublishRaw(ctx, "$JS.API.STREAM.DELETE."+n.Broker().StreamName(), nil, nil)
					tail, err := n.Broker().Tail(ctx)
					require.NoError(t, err)
					require.False(t, tail.Exists)
				})
			},
		},
		{
			name:       "a foreign message at the end",
			wantRepair: true,
			diverge: func(t *testing.T, dir string) {
				onStream(t, dir, func(ctx context.Context, n *node.Node) {
					require.NoError(t, n.Broker().PublishRaw(ctx, "outlog.order.Placed", nil, []byte("stray")))
				})
			},
		},
		// The last two cases need no repair, because the stream keeps its sequence number.
		{
			name:       "purged by another client",
			wantRepair: false,
			diverge: func(t *testing.T, dir string) {
				onStream(t, dir, func(ctx context.Context, n *node.Node) {
					_ = n.Broker().PublishRaw(ctx, "$JS.API.STREAM.PURGE."+n.Broker().StreamName(), nil, nil)
					eventuallyEmpty(t, n)
				})
			},
		},
		{
			name:       "all expired",
			wantRepair: false,
			diverge: func(t *testing.T, dir string) {
				onStreamOf(t, node.Options{Dir: dir, StreamMaxAge: time.Second}, func(ctx context.Context, n *node.Node) {
					// Claim gives the stream its shorter limit.
					require.NoError(t, n.Broker().Publisher().(relay.Claimer).Claim(ctx, ""))
					eventuallyEmpty(t, n)
				})
			},
		},
	}

	for _, tc := range testkit.Sample(cases) {
		t.Run(tc.name, func(t *testing.T) {
			t.Parallel()
			dir := dirWithFiveEvents(t)

			tc.diverge(t, dir)

			requireRepaired(t, dir, tc.wantRepair)
			requireRepaired(t, dir, false) // nothing left to repair at the second start
		})
	}
}

// replaceDatabase puts an older copy of the database in the place of this one,
// and leaves the stream as it is.
func replaceDatabase(t *testing.T, dir, older string) {
	t.Helper()
	copied, err := os.ReadFile(node.DatabasePath(older))
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(node.DatabasePath(dir), copied, 0o600))
	require.NoFileExists(t, node.DatabasePath(dir)+"-wal", "an orderly stop leaves none")
}
