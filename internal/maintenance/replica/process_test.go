package replica

import (
	"context"
	"encoding/json"
	"net"
	"net/http"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/platform"
	"outlog/internal/dev/testkit"
)

func TestSecondLitestreamConfirmsNothing(t *testing.T) {
	r, first := newReplica(t)
	require.NoError(t, r.Sync(t.Context()))
	second := testkit.NewFakeLitestream(t, r.log.path)
	second.Change(func(s *testkit.LitestreamState) { s.Restarts = 1 })

	require.NoError(t, os.Rename(second.Socket, first.Socket))
	require.ErrorIs(t, r.Sync(t.Context()), errSecond)
	require.Equal(t, platform.LitestreamUnsound, r.Lag().Fault)

	first.Change(func(s *testkit.LitestreamState) { s.IsAbsent = true })
	require.ErrorIs(t, r.Sync(t.Context()), errSecond, "both have written the replica")

	folder := platform.LitestreamFolder(r.log.path)
	require.NoError(t, os.Rename(folder, folder+".old"))
	second.Change(func(s *testkit.LitestreamState) { s.Restarts++ })
	require.NoError(t, r.Sync(t.Context()), "a new replica ends it")
}

// Litestream's server is Go's, and its handler decodes the body as this one does.
func TestRequestOutlastsItsCaller(t *testing.T) {
	r, _ := newReplica(t) // It skips the test where there are no sockets.
	socket := testkit.SocketPath(t)
	listener, err := net.Listen("unix", socket)
	require.NoError(t, err)

	ctx, giveUp := context.WithCancel(t.Context())
	wasCancelled := make(chan bool)
	server := &http.Server{Handler: http.HandlerFunc(func(_ http.ResponseWriter, request *http.Request) {
		_ = json.NewDecoder(request.Body).Decode(new(syncRequest))
		giveUp()
		select {
		case <-request.Context().Done():
			wasCancelled <- true
		case <-time.After(300 * time.Millisecond):
			wasCancelled <- false
		}
	})}
	go func() { _ = server.Serve(listener) }()
	defer server.Close()

	_, err = litestream{socket}.send(ctx, http.MethodPost, "/sync", syncRequest{Path: r.log.path})

	require.Error(t, err)
	require.False(t, testkit.Receive(t, wasCancelled))
}

func TestLitestreamOfAnotherUserCountsAsRunning(t *testing.T) {
	if os.Geteuid() == 0 {
		testkit.RunsElsewhere(t, "root may use every socket; `.ci/run test` runs this without privileges")
	}
	litestream := testkit.NewFakeLitestream(t)
	require.NoError(t, os.Chmod(litestream.Socket, 0))

	require.True(t, IsRunning(litestream.Socket))
	require.False(t, IsRunning(litestream.Socket+".missing"))
}
