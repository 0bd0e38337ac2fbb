package node_test

import (
	"context"
	"math/rand/v2"
	"testing"

	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/node"
	"outlog/relay"
)

// editShopStream changes the stream's settings, as its administrator would.
func (c *natsServers) editShopStream(edit func(*jetstream.StreamConfig)) {
	stream, err := c.jetStream().Stream(c.t.Context(), "OUTLOG_shop")
	require.NoError(c.t, err)
	config := stream.CachedInfo().Config
	edit(&config)
	_, err = c.jetStream().UpdateStream(c.t.Context(), config)
	require.NoError(c.t, err)
}

func TestFullStreamThatDiscardsNewMessagesLosesNone(t *testing.T) {
	t.Parallel()
	const limitStep, maxEvent = 200 << 10, 40 << 10
	random := rand.New(rand.NewPCG(testkit.Seed(t), 0))
	c := startServers(t, 1)
	c.createShopStream(jetstream.StreamConfig{Discard: jetstream.DiscardNew})
	options := c.shopOptions()

	var appendedBytes, count int
	for limit := limitStep; limit <= 3*limitStep; limit += limitStep {
		c.editShopStream(func(config *jetstream.StreamConfig) { config.MaxBytes = int64(limit) })
		n, stop := start(t, options)
		for ; appendedBytes <= limit; count++ {
			size := 1 + random.IntN(maxEvent)
			appendSized(t, n, count, size)
			appendedBytes += size
		}

		waitRelayError(t, n, "raise the stream's max_bytes")
		require.NotContains(t, n.Status().Relay.LastError, "lower")
		require.Zero(t, n.Status().Relay.Parked)
		stop()
	}

	n, _ := start(t, options)
	waitRelayError(t, n, "raise the stream's max_bytes")
	c.editShopStream(func(config *jetstream.StreamConfig) { config.MaxBytes *= 2 })
	waitPublished(t, n, int64(count))
	tail, err := n.Broker().Tail(t.Context())
	require.NoError(t, err)
	require.EqualValues(t, count, tail.Msgs)
}

func TestFullAccountNeverAdvisesDroppingProtectedMessages(t *testing.T) {
	t.Parallel()
	const quota = 128 << 10
	c := startServers(t, 1)
	c.limitAccount(quota)
	n, _ := start(t, c.shopOptions())
	waitPublished(t, n, appendMany(t, n, 1))
	c.editShopStream(func(config *jetstream.StreamConfig) { config.Discard = jetstream.DiscardNew })

	appendSized(t, n, 0, quota)

	waitRelayError(t, n, "give the NATS account more storage")
	require.NotContains(t, n.Status().Relay.LastError, "lower")
}

func TestLimitOfUnknownOriginIsReported(t *testing.T) {
	testkit.OnlyWhole(t)
	t.Parallel()
	riskAfterStart := func(t *testing.T, options node.Options) string {
		n, stop := start(t, options)
		defer stop()
		waitPublished(t, n, appendMany(t, n, 1))
		return n.Status().Relay.Risk
	}

	for name, decide := range map[string]func(*jetstream.StreamConfig){
		"until the limit is changed":       func(config *jetstream.StreamConfig) { config.MaxBytes *= 2 },
		"until the limit is confirmed":     func(config *jetstream.StreamConfig) { config.Metadata["outlog-max-bytes"] = "none" },
		"until new messages are discarded": func(config *jetstream.StreamConfig) { config.Discard = jetstream.DiscardNew },
	} {
		t.Run(name, func(t *testing.T) {
			c := startServers(t, 1)
			options := c.shopOptions()
			require.Empty(t, riskAfterStart(t, options))

			c.editShopStream(func(config *jetstream.StreamConfig) {
				config.Description = "Orders"
				config.Metadata = map[string]string{"owner": "sales"}
			})
			require.Contains(t, riskAfterStart(t, options), "drops its oldest messages at 16")
			require.NotEmpty(t, riskAfterStart(t, options), "a restart does not end the warning")

			c.editShopStream(decide)
			require.Empty(t, riskAfterStart(t, options))
		})
	}

	t.Run("not for a stream that was created in advance", func(t *testing.T) {
		c := startServers(t, 1)
		c.createShopStream(jetstream.StreamConfig{MaxBytes: 16 << 20})
		options := c.shopOptions()

		require.Empty(t, riskAfterStart(t, options))
		require.Empty(t, riskAfterStart(t, options), "after a restart")
	})
}

func TestPublisherReadsARangeOfMessages(t *testing.T) {
	t.Parallel()
	const published = 50
	n, _ := start(t, startServers(t, 1).shopOptions())
	waitPublished(t, n, appendMany(t, n, published))
	getter := n.Broker().Publisher().(interface {
		GetRange(ctx context.Context, firstSeq uint64, count int) ([]*relay.Message, error)
	})

	messages, err := getter.GetRange(t.Context(), 1, published+1)

	require.NoError(t, err)
	for i, message := range messages[:published] {
		require.EqualValues(t, i+1, message.Record.Position)
	}
	require.Nil(t, messages[published])
}
