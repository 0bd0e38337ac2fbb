package node_test

import (
	"bytes"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/require"

	"outlog/broker"
	"outlog/internal/dev/testkit"
	"outlog/node"
	"outlog/outbox"
	"outlog/store"
)

// TestSettingsThatLoseMessages: a person has made the stream with a setting by which
// messages vanish before their time. It is corrected, or named where the server does not
// allow that.
func TestSettingsThatLoseMessages(t *testing.T) {
	testkit.OnlyWhole(t)
	t.Parallel()
	for name, tc := range map[string]struct {
		change func(*jetstream.StreamConfig)
		holds  int    // messages when the node starts
		risk   string // what the relay reports
	}{
		"interest retention":      {change: func(c *jetstream.StreamConfig) { c.Retention = jetstream.InterestPolicy }},
		"one message per subject": {change: func(c *jetstream.StreamConfig) { c.MaxMsgsPerSubject = 1 }},
		"few messages":            {change: func(c *jetstream.StreamConfig) { c.MaxMsgs = 3 }, holds: 2},
		"new messages refused":    {change: func(c *jetstream.StreamConfig) { c.MaxMsgs, c.Discard = 3, jetstream.DiscardNew }, holds: 2},
		"work queue":              {change: func(c *jetstream.StreamConfig) { c.Retention = jetstream.WorkQueuePolicy }},
		"work queue in use":       {change: func(c *jetstream.StreamConfig) { c.Retention = jetstream.WorkQueuePolicy }, holds: 2, risk: "work-queue"},
		"memory storage":          {change: func(c *jetstream.StreamConfig) { c.Storage = jetstream.MemoryStorage }, risk: "a restart of the NATS server empties it"},
	} {
		t.Run(name, func(t *testing.T) {
			c, dir := startServers(t, 1), t.TempDir()
			n, stop := c.startNode(1, node.Options{Dir: dir})
			appendMany(t, n, tc.holds)
			require.Eventually(t, func() bool {
				tail, err := n.Broker().Tail(t.Context())
				return err == nil && tail.Exists && tail.LastSeq == uint64(tc.holds)
			}, testkit.Limit, time.Millisecond)
			stream, js := n.Broker().StreamName(), c.jetStream()
			stop()
			s, err := js.Stream(t.Context(), stream)
			require.NoError(t, err)
			config := s.CachedInfo().Config
			tc.change(&config)
			var kept []*nats.Msg
			for seq := range tc.holds {
				m, err := s.GetMsg(t.Context(), uint64(seq)+1)
				require.NoError(t, err)
				m.Header.Del("Nats-Expected-Last-Sequence")
				kept = append(kept, &nats.Msg{Subject: m.Subject, Header: m.Header, Data: m.Data})
			}
			// After its last stream is deleted, the server removes an account's folder in the background,
			// which can fail the next CreateStream.
			_, err = js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "OTHER", MaxBytes: 1 << 20})
			require.NoError(t, err)
			require.NoError(t, js.DeleteStream(t.Context(), stream))
			_, err = js.CreateStream(t.Context(), config)
			require.NoError(t, err)
			for _, m := range kept { // as an older version left them there
				_, err := js.PublishMsg(t.Context(), m)
				require.NoError(t, err)
			}

			n, _ = c.startNode(1, node.Options{Dir: dir})
			last := appendMany(t, n, 20)
			require.Eventually(t, func() bool { return n.Status().Relay.Position == last }, testkit.Limit, time.Millisecond)
			s, err = js.Stream(t.Context(), stream)
			require.NoError(t, err)
			require.EqualValues(t, last, s.CachedInfo().State.Msgs)
			require.Contains(t, n.Status().Relay.Risk, tc.risk)
			if tc.risk == "" {
				require.Empty(t, n.Status().Relay.Risk)
				require.Equal(t, jetstream.LimitsPolicy, s.CachedInfo().Config.Retention)
			}
		})
	}
}

// TestStreamGrowsOnAServer: a stream takes little of a server's space while it holds
// little, and drops nothing that its size limit allows.
func TestStreamGrowsOnAServer(t *testing.T) {
	testkit.OnlyWhole(t)
	t.Parallel()
	c := startServers(t, 1)
	c.stop(0)
	c.options[0].JetStreamMaxStore = 128 << 20
	c.start(0)
	n, _ := c.startNode(1, node.Options{})
	for range 60 { // 41 MiB
		require.NoError(t, n.Update(t.Context(), func(tx *store.Tx) error {
			_, err := n.Append(t.Context(), tx, outbox.Event{AggregateType: "order", AggregateID: "1", Type: "Placed", ContentType: "text/plain", Payload: make([]byte, 700<<10)})
			return err
		}))
	}
	require.Eventually(t, func() bool { return n.Status().Relay.Position == 60 }, testkit.Limit, time.Millisecond)
	tail, err := n.Broker().Tail(t.Context())
	require.NoError(t, err)
	require.EqualValues(t, 60, tail.Msgs)
}

// TestOldServerIsNamed: a server before 2.10 ignores where a new stream has to begin, so
// none is made there.
func TestOldServerIsNamed(t *testing.T) {
	c := startServers(t, 1)
	front, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer front.Close()
	go func() { // a server that says it is older
		for {
			client, err := front.Accept()
			if err != nil {
				return
			}
			back, err := net.Dial("tcp", strings.TrimPrefix(c.url(), "nats://"))
			if err != nil {
				client.Close()
				return
			}
			go func() { _, _ = io.Copy(back, client); back.Close() }()
			go func() {
				defer client.Close()
				buf := make([]byte, 64<<10)
				for {
					n, err := back.Read(buf)
					said := bytes.Replace(buf[:n], []byte(`"version":"`+server.VERSION), []byte(`"version":"2.9.25`), 1)
					if _, werr := client.Write(said); err != nil || werr != nil {
						return
					}
				}
			}()
		}
	}()
	n, _ := start(t, node.Options{NATS: broker.NATS{URL: "nats://" + front.Addr().String()}}, recorder("a", "Placed"))
	waitApplied(t, n, "a", appendMany(t, n, 3))
	require.Eventually(t, func() bool {
		return strings.Contains(n.Status().Relay.LastError, "has version 2.9.25, outlog needs 2.10 or later")
	}, testkit.Limit, time.Millisecond)
}
