package health

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/engine/dispatch"
)

func TestLateTargetWithTimeoutsIsNotToldToSendMore(t *testing.T) {
	facts := ConsumerFacts{Live: &consumer.Status{}, Receiver: dispatch.ReceiverState{LoweredConcurrency: 2, TimedOut: true}}
	facts.Pending.Progress.Last.Duration = 10 * time.Second

	advice := facts.withTimeoutAdvice(facts.lateReason(now)).Advice

	require.Contains(t, advice, "raise its `timeout`")
	require.NotContains(t, advice, "raise the target's concurrency")
}
