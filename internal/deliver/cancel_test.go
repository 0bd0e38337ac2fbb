package deliver

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/admin"
	"outlog/internal/deliver/pull"
	"outlog/internal/dev/testkit"
	"outlog/internal/engine/dispatch"
	"outlog/outbox"
)

const selectCancelled = `SELECT group_concat(position ORDER BY position) FROM outlog_discards WHERE kind = 'cancelled'`

func (f *setFixture) eventIDAt(position int64) string {
	f.t.Helper()
	event, err := outbox.AtFrom(f.t.Context(), f.node.Store().Reader(), position)
	require.NoError(f.t, err)
	return event.EventID
}

// cancel cancels the event at a position, and waits for the decision for at most patience.
func (f *setFixture) cancel(name string, position int64, patience time.Duration) admin.CancelState {
	f.t.Helper()
	wait, stopWaiting := context.WithTimeout(f.t.Context(), patience)
	defer stopWaiting()
	result, err := admin.Cancel(f.t.Context(), wait, f.node.Store(), name, f.eventIDAt(position), "")
	require.NoError(f.t, err)
	return result.State
}

func TestCancelInABatch(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		status        int
		wantState     admin.CancelState
		wantDelivered []int
	}{
		"that succeeds": {http.StatusOK, admin.CancelDelivered, []int{0, 1, 2, 3}},
		"that is split": {http.StatusBadRequest, admin.CancelGivenUp, []int{0, 2, 3}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			arrived, firstStatus := make(chan struct{}, 10), make(chan int, 1)
			receiver := newBatchReceiver(t, func([]batchEvent) int {
				arrived <- struct{}{}
				if status, isFirst := <-firstStatus; isFirst {
					return status
				}
				return http.StatusOK
			})
			f := receiver.startWithBacklog(t, Spec{Schedule: dispatch.Schedule{Batch: 10}}, func(f *setFixture) {
				for n := range 4 {
					f.emit("7", batchPayload{N: n})
				}
			})
			testkit.Receive(t, arrived)

			require.Equal(t, admin.CancelUndecided, f.cancel("wms", 2, 300*time.Millisecond), "a batch runs to its answer")
			firstStatus <- test.status
			close(firstStatus)

			require.Equal(t, test.wantState, f.cancel("wms", 2, testkit.Limit))
			f.awaitDelivered()
			receiver.mu.Lock()
			defer receiver.mu.Unlock()
			require.Equal(t, test.wantDelivered, receiver.accepted["7"])
		})
	}
}

func TestCancelFreesTheSlotOfATenant(t *testing.T) {
	t.Parallel()
	s := newScriptedTarget()
	f := start(t, Spec{Name: "crm", To: s, Timeout: time.Hour, Schedule: dispatch.Schedule{Concurrency: 1, TenantConcurrency: 1}})
	for n := 1; n <= 3; n++ {
		f.emit(fmt.Sprint("acme:", n), n)
	}
	running := testkit.Receive(t, s.Attempts)

	require.Equal(t, admin.CancelGivenUp, f.cancel("crm", 2, testkit.Limit))
	require.Equal(t, admin.CancelUndecided, f.cancel("crm", 1, 0))
	testkit.Receive(t, dispatch.Interrupt(running.ctx).Done())
	require.NoError(t, running.ctx.Err(), "only a sender that asks for it is interrupted")
	running.result <- dispatch.Result{Verdict: dispatch.Outage, Status: "down"}

	next := testkit.Receive(t, s.Attempts)
	require.Equal(t, 3, next.Payload)
	next.result <- accepted
	f.awaitDelivered()
	f.awaitQuery("1,2", selectCancelled)
}

func TestCancellationOutlastsAReload(t *testing.T) {
	t.Parallel()
	s := newScriptedTarget()
	f := start(t, Spec{Name: "crm", To: s.as("old"), Timeout: time.Hour})
	f.emit("7", 1)
	f.emit("7", 2)
	running := testkit.Receive(t, s.Attempts)

	require.Equal(t, admin.CancelUndecided, f.cancel("crm", 1, 0))
	f.apply(Spec{Name: "crm", To: s.as("new"), Schedule: dispatch.Schedule{MaxAttempts: 1}})
	require.Equal(t, admin.CancelUndecided, f.cancel("crm", 1, 300*time.Millisecond))
	running.result <- dispatch.Result{Status: "refused"}

	require.Equal(t, admin.CancelGivenUp, f.cancel("crm", 1, testkit.Limit))
	next := testkit.Receive(t, s.Attempts)
	require.Equal(t, 2, next.Payload)
	next.result <- accepted
	f.awaitDelivered()
}

func TestWorkerKeepsTheLeaseOfACancelledJob(t *testing.T) {
	t.Parallel()
	for answer, want := range map[string]admin.CancelState{"ack": admin.CancelDelivered, "nack": admin.CancelGivenUp} {
		t.Run(answer, func(t *testing.T) {
			t.Parallel()
			f := start(t, Spec{Name: "reports", To: &pull.Pull{}, MaxAttempts: 1})
			f.emit("7", 1)
			f.emit("7", 2)
			leased, _ := f.pull(t, "?wait=2m&lease=1h")
			extend := func(list ...string) (status int, cancelled []string) {
				status, text := f.post(t, "/pull/reports/extend?lease=1h", receipts(list...))
				var response struct{ Cancelled []string }
				require.NoError(t, json.Unmarshal([]byte(text), &response))
				return status, response.Cancelled
			}

			require.Equal(t, admin.CancelUndecided, f.cancel("reports", 1, 0))
			require.Eventually(t, func() bool { _, cancelled := extend(leased...); return len(cancelled) > 0 }, testkit.Limit, time.Millisecond)
			status, cancelled := extend(leased[0], "unknown")
			require.Equal(t, http.StatusConflict, status)
			require.Equal(t, leased, cancelled)

			status, text := f.post(t, "/pull/reports/"+answer, receipts(leased...))
			require.Equal(t, http.StatusOK, status, text)
			require.Equal(t, want, f.cancel("reports", 1, testkit.Limit))
			require.EqualValues(t, 2, f.next(t, leasedEvent{}).Position)
		})
	}
}
