package standalone_test

import (
	"net"
	"strconv"
	"testing"

	nats "github.com/nats-io/nats-server/v2/server"
	"github.com/rogpeppe/go-internal/testscript"
	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
)

// TestFleet runs the scripts of testdata/fleet, with a NATS server at $HUB and a free
// port in $PORT.
func TestFleet(t *testing.T) {
	hub, err := nats.NewServer(&nats.Options{Host: "127.0.0.1", Port: nats.RANDOM_PORT, NoSigs: true})
	require.NoError(t, err)
	hub.Start()
	t.Cleanup(func() { hub.Shutdown(); hub.WaitForShutdown() })
	require.True(t, hub.ReadyForConnections(testkit.Limit))
	runScripts(t, "testdata/fleet", func(env *testscript.Env) error {
		env.Setenv("HUB", hub.ClientURL())
		free, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return err
		}
		env.Setenv("PORT", strconv.Itoa(free.Addr().(*net.TCPAddr).Port))
		return free.Close()
	})
}
