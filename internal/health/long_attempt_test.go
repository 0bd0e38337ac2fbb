package health

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/base/private"
)

func TestLateTargetNamesALongAttempt(t *testing.T) {
	causeAfter := func(running time.Duration) string {
		live := &consumer.Status{Engine: private.ConsumerStatus{Handling: "order/7", HandlingFor: running}}
		facts := ConsumerFacts{Live: live, Limit: Limit{MaxDelay: 10 * time.Minute}}
		cause, _ := facts.explainDelay(time.Now())
		return cause
	}

	require.Contains(t, causeAfter(6*time.Minute), "the attempt for order/7 has been running for 6")
	require.NotContains(t, causeAfter(4*time.Minute), "order/7")
}
