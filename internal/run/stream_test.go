package run

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/admin"
	"outlog/internal/dev/testkit"
	"outlog/internal/health"
)

// TestStreamOnlyForReaders: without a program that could read a stream there is none, and
// nothing waits for it. Once the configuration lets programs read it, it has what the log
// still holds.
func TestStreamOnlyForReaders(t *testing.T) {
	t.Setenv("OUTLOG_TEST_TOKEN", "sixteen-characters")
	a, hook := newApp(t), newReceiver(t)
	deliver := "deliver: { crm: { webhook: " + hook.url + " } }\n"
	listen := "nats: { listen: 127.0.0.1:0, token: env:OUTLOG_TEST_TOKEN }\n"
	relay := func(s *runningService) health.Relay {
		status, err := admin.ReadStatus(t.Context(), s.node.Store())
		require.NoError(t, err)
		return status.Relay
	}
	published := func(s *runningService, n uint64) {
		require.NoError(t, s.node.Broker().WaitUp(t.Context()))
		require.Eventually(t, func() bool {
			tail, err := s.node.Broker().Tail(context.WithoutCancel(t.Context()))
			return err == nil && tail.Msgs == n
		}, testkit.Limit, 5*time.Millisecond)
	}
	for _, first := range []bool{true, false} { // also for a log that has had a stream
		s := launch(t, a.config(deliver))
		a.emit("1", "Placed", "1")
		hook.next(t, 1)
		require.Nil(t, s.node.Broker())
		require.Zero(t, relay(s).LagEvents)
		s.stop()

		s = launch(t, a.config(deliver+listen))
		a.emit("1", "Placed", "2")
		hook.next(t, 1)
		published(s, map[bool]uint64{true: 2, false: 4}[first])
		require.NotZero(t, relay(s).Token)
		s.stop()
	}
	s := launch(t, a.config(deliver))
	a.emit("1", "Placed", "3")
	hook.next(t, 1)
	status, err := admin.ReadStatus(t.Context(), s.node.Store())
	require.NoError(t, err)
	if h := status.HeldBy; h != nil { // recently published events stay for a minute
		require.Equal(t, "stream", h.Kind)
	}
}
