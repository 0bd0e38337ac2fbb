package broker

import (
	"context"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
)

// resetConnections closes the connections of all clients from the servers' side.
func resetConnections(t *testing.T, servers ...*server.Server) {
	for _, s := range servers {
		clients, err := s.Connz(nil)
		require.NoError(t, err)
		for _, client := range clients.Conns {
			_ = s.DisconnectClientByID(client.Cid) // The client may have left already.
		}
	}
}

func TestBrokerReconnectsToTheLastServerUnlessItHasLeftIt(t *testing.T) {
	t.Parallel()
	first, second := plainServer(t), plainServer(t)
	o := fastOptions(t)
	o.NATS.URL = first.ClientURL() + "," + second.ClientURL()
	b, err := New(o)
	require.NoError(t, err)
	b.dial = externalDialer(t.Context(), testkit.Limit)
	defer b.closeConnections()
	connect := func() (serverIDs []string) {
		require.NoError(t, b.connect(t.Context()))
		for _, conn := range b.currentConnections() {
			serverIDs = append(serverIDs, conn.serverID)
		}
		return serverIDs
	}
	original := connect()

	resetConnections(t, first, second)
	for _, conn := range b.currentConnections() {
		testkit.Receive(t, conn.failed.Done())
	}
	require.Equal(t, original, connect())

	b.leaveServer(b.currentConnections()[0], errNoLeader)
	require.NotContains(t, connect(), original[0])
}

func TestOnlyATapAsksForTheLeaderWhileIdle(t *testing.T) {
	b, err := New(Options{LogID: "log", NATS: NATS{URL: "nats://127.0.0.1:1"}})
	require.NoError(t, err)
	conn := &connection{serverID: "a", isClustered: true}
	isDueAfterResponse := func(leader string) bool {
		_ = b.leader.checkResponse(conn, &jetstream.StreamInfo{
			Config:  jetstream.StreamConfig{Replicas: 3},
			Cluster: &jetstream.ClusterInfo{Leader: leader},
		})
		b.leader.forgetSigns() // as after an idle time
		return b.leader.isDue(conn)
	}

	require.False(t, isDueAfterResponse("a"))
	require.True(t, isDueAfterResponse(""), "a relay keeps asking while there is no leader")
	require.False(t, isDueAfterResponse("b"))
	b.leader.recordFailure(conn, context.DeadlineExceeded)
	require.True(t, b.leader.isDue(conn), "a relay asks after a failed request")

	defer b.Tap().Close()
	require.True(t, isDueAfterResponse("b"))
}

// plainServer runs a NATS server without JetStream until the test ends.
func plainServer(t *testing.T) *server.Server {
	s, err := server.NewServer(&server.Options{Host: "127.0.0.1", Port: server.RANDOM_PORT, NoSigs: true, NoLog: true})
	require.NoError(t, err)
	s.Start()
	t.Cleanup(func() { s.Shutdown(); s.WaitForShutdown() })
	require.True(t, s.ReadyForConnections(testkit.Limit))
	return s
}
