package deliver

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/engine/dispatch"
)

func TestParseRate(t *testing.T) {
	for text, want := range map[string]float64{"10/s": 10, "600/m": 10, "0.5 / s": 0.5, "5/10s": 0.5, "1800/hour": 0.5} {
		got, ofCalls, err := ParseRate(text)
		require.False(t, ofCalls, text)
		require.NoError(t, err, text)
		require.InDelta(t, want, got, 1e-9, text)
	}
	for _, text := range []string{"", "10", "0/s", "-1/s", "NaN/s", "Inf/s", "1,5/s", "10/0s", "10/fortnight", "1/2d", "-1/-1s", "requests/s", "5 calls/s"} {
		_, _, err := ParseRate(text)
		require.ErrorContains(t, err, "such as 10/s", text)
	}
}

func TestParseBackoff(t *testing.T) {
	for text, want := range map[string][2]time.Duration{"10s..6h": {10 * time.Second, 6 * time.Hour}, "1ms .. 1s": {time.Millisecond, time.Second}, "200ms": {200 * time.Millisecond, 200 * time.Millisecond}} {
		first, longest, err := ParseBackoff(text)
		require.NoError(t, err, text)
		require.Equal(t, want, [2]time.Duration{first, longest})
	}
	for _, text := range []string{"", "10", "0s", "1m..1s", "2h", "1s..2d", "1s..", "1s..2s..3s"} {
		_, _, err := ParseBackoff(text)
		require.ErrorContains(t, err, "such as 10s..6h", text)
	}
}

func TestRateOfRequestsReachesTheDispatcher(t *testing.T) {
	for _, text := range []string{"2 requests/s", "120requests / m", "1 request/500ms"} {
		rate, ofCalls, err := ParseRate(text)
		require.NoError(t, err, text)
		require.InDelta(t, 2, rate, 1e-9, text)
		require.True(t, ofCalls, text)
	}
	to := newScriptedTarget()
	f := start(t, Spec{Name: "crm", To: to, Schedule: dispatch.Schedule{Rate: dispatch.Rate{PerSecond: 2}}})
	f.apply(Spec{Name: "crm", To: to, Schedule: dispatch.Schedule{Rate: dispatch.Rate{PerSecond: 2, CountsRequests: true, Burst: 20}}})
	reloaded := f.runner("crm").Settings()
	require.True(t, reloaded.Rate.CountsRequests)
	require.Equal(t, 20, reloaded.Rate.Burst)
}
