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

func TestOwnLimitSurvivesReplacedMetadata(t *testing.T) {
	b, err := New(Options{LogID: "log", NATS: NATS{URL: "nats://127.0.0.1"}})
	require.NoError(t, err)
	config := jetstream.StreamConfig{MaxBytes: initialLimit}
	recordLimit(&config, true)
	b.rememberLimit(config)

	config.Metadata = map[string]string{"owner": "billing"}
	require.True(t, b.ownsLimit(config))
	config.MaxBytes /= 2
	require.False(t, b.ownsLimit(config))
}
