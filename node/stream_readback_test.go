package node_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
)

// unreadableBytes is the size of a payload that startImpatientServer's server stores, but cannot send
// back in base64.
const unreadableBytes = 60 << 10

// startImpatientServer starts a server that disconnects a client as a slow consumer if it requests a
// large message. Any server does that behind a slow link.
func startImpatientServer(t *testing.T) *natsServers {
	const limit = 64 << 10
	c := startServers(t, 1)
	c.stop(0)
	c.options[0].MaxPayload, c.options[0].MaxPending = limit, limit
	c.start(0)
	return c
}

func TestRelayContinuesAfterAMessageThatItCannotDownload(t *testing.T) {
	testkit.OnlyInCI(t)
	t.Parallel()
	c := startImpatientServer(t)
	options := c.shopOptions()
	n, stop := start(t, options)
	appendSized(t, n, 0, unreadableBytes)
	waitPublished(t, n, 1)
	stop()

	n, _ = start(t, options)
	waitPublished(t, n, appendMany(t, n, 1))

	require.Positive(t, c.running[0].NumSlowConsumers())
	requireStreamAgrees(t, n)
}
