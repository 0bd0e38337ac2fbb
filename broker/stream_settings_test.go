package broker

import (
	"strings"
	"testing"

	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/require"
)

func TestReplicasChangeOnlyIfSet(t *testing.T) {
	changes := func(replicas int) string {
		b, err := New(Options{LogID: "log", NATS: NATS{URL: "nats://127.0.0.1", Replicas: replicas}})
		require.NoError(t, err)
		have := &jetstream.StreamInfo{Config: jetstream.StreamConfig{Replicas: 3}}
		return strings.Join(describeChanges(have.Config, b.wantedConfig(have, "mark")), ", ")
	}

	require.NotContains(t, changes(0), "num_replicas")
	require.Contains(t, changes(1), "num_replicas from 3 to 1")
}
