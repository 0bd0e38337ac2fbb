package deliver

import (
	"encoding/json"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/deliver/kind"
	"outlog/internal/deliver/pull"
	"outlog/internal/dev/testkit"
)

// timedLease is a leased event, as far as its time limit goes.
type timedLease struct {
	Receipt string
	Attempt int
	Timeout *float64
}

func (f *setFixture) leaseWithin(wait string) []timedLease {
	_, text := f.post(f.t, "/pull/reports?lease=1h&wait="+wait, "")
	var response struct{ Events []timedLease }
	require.NoError(f.t, json.Unmarshal([]byte(text), &response), text)
	return response.Events
}

func TestWorkerWithoutATimeoutHasNoLimit(t *testing.T) {
	spec := Spec{Name: "reports", To: &pull.Pull{}}
	f := start(t, spec)
	f.emit("1", "job")

	require.Nil(t, f.leaseWithin("1m")[0].Timeout)
	require.Equal(t, 24*time.Hour, spec.withDefaults().attemptLimit())
}

func TestWorkerThatOverrunsALittleIsAcknowledged(t *testing.T) {
	t.Parallel()
	f := start(t, Spec{Name: "reports", To: &pull.Pull{}, Timeout: 100 * time.Millisecond})
	f.emit("1", "job")

	lease := f.leaseWithin("1m")[0]
	require.Equal(t, new(0.1), lease.Timeout)
	require.Empty(t, f.leaseWithin("1s"), "no other worker gets the event at its timeout")

	status, text := f.post(t, "/pull/reports/ack", receipts(lease.Receipt))
	require.Equal(t, 200, status, text)
}

func TestLeaseEndsSoonAfterTheTimeout(t *testing.T) {
	testkit.OnlyWhole(t)
	t.Parallel()
	spec := Spec{Name: "reports", To: &pull.Pull{}, Timeout: time.Second}
	spec.BackoffMax = time.Millisecond
	f := start(t, spec)
	f.emit("1", "job")
	began := time.Now()

	first := f.leaseWithin("1m")[0]
	status, text := f.post(t, "/pull/reports/extend?lease=1h", receipts(first.Receipt))
	require.Equal(t, 200, status, text)
	second := f.leaseWithin("1m")[0]

	require.Equal(t, 2, second.Attempt)
	require.GreaterOrEqual(t, time.Since(began), spec.Timeout+kind.StopGrace)
}
