package broker

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestOnlyAStreamWithoutAListenerSyncsRarely(t *testing.T) {
	require.Equal(t, 20*time.Second, syncInterval(NATS{}))
	require.Equal(t, time.Second, syncInterval(NATS{Listen: "127.0.0.1:4222"}))
}
