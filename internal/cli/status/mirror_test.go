package status

import (
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/admin/serviceclient"
)

func TestMirrorLag(t *testing.T) {
	cases := []struct {
		name   string
		stream serviceclient.Stream
		want   int64
	}{
		{name: "caught up", stream: serviceclient.Stream{Exists: true, Messages: 50, LastSeq: 50}},
		{name: "behind", stream: serviceclient.Stream{Exists: true, Messages: 70, LastSeq: 70}, want: 20},
		{name: "rebuilt", stream: serviceclient.Stream{Exists: true, Messages: 30, LastSeq: 10_080}, want: 30},
		{name: "truncated", stream: serviceclient.Stream{Exists: true, Messages: 40, LastSeq: 40}, want: 40},
		{name: "unreachable"},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			doc := Document{Running: &serviceclient.Status{Stream: c.stream}}
			doc.Relay.Mirror = true
			doc.Relay.StreamSeq = 50

			lag, isKnown := doc.MirrorLag()

			require.Equal(t, c.stream.Exists, isKnown)
			require.Equal(t, c.want, lag)
		})
	}
}
