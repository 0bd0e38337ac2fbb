package node

import (
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/relay"
)

// TestOverriddenRelayOptionsReachNoRelay covers both relays. With Upstream the main relay would
// use the other one's cursor; with Private unsynced events would go to headquarters.
func TestOverriddenRelayOptionsReachNoRelay(t *testing.T) {
	o := Options{Logger: slog.New(slog.DiscardHandler),
		Relay: relay.Options{WindowRows: 7, Upstream: true, Private: true, External: true, MaxAge: time.Hour}}
	main, up := o.relayOptions("stream"), o.upstreamRelayOptions()
	require.False(t, main.Upstream)
	for _, r := range []relay.Options{main, up} {
		require.Equal(t, 7, r.WindowRows)
		require.False(t, r.Private || r.External)
		require.Zero(t, r.MaxAge)
	}
}
