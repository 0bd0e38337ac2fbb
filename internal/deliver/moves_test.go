package deliver

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/admin"
	"outlog/internal/deliver/pull"
	"outlog/internal/deliver/webhook"
	"outlog/internal/dev/testkit"
)

func TestLeasedJobMovesWithItsRoute(t *testing.T) {
	t.Parallel()
	orders := []string{"OrderPlaced"}
	workers := func(name string, types ...string) Spec { return Spec{Name: name, To: &pull.Pull{}, Types: types} }
	books := workers("books", orders...)
	books.Formerly = "reports"

	// leaseFirst leases the first of an order's two events at the target reports.
	leaseFirst := func(t *testing.T, others ...Spec) (_ *setFixture, body string) {
		t.Parallel()
		f := start(t)
		f.HasAllTargets = true
		f.apply(append(others, workers("reports", "OrderPlaced", "Other"))...)
		f.emit("1", 1)
		f.emit("1", 2)
		return f, receipts(f.next(t, leasedEvent{}).Receipt)
	}
	poll := func(t *testing.T, f *setFixture, path string) []leasedEvent {
		status, text := f.post(t, path, "")
		require.Equal(t, 200, status, text)
		var response struct{ Events []leasedEvent }
		require.NoError(t, json.Unmarshal([]byte(text), &response))
		return response.Events
	}
	requireAccepted := func(t *testing.T, f *setFixture, path, body string) {
		status, text := f.post(t, path, body)
		require.Equal(t, 200, status, text)
	}

	t.Run("it blocks its aggregate, and its receipt counts", func(t *testing.T) {
		f, body := leaseFirst(t)
		f.apply(workers("reports", "Other"), books)

		require.Empty(t, poll(t, f, "/pull/books?wait=100ms"))
		requireAccepted(t, f, "/pull/reports/extend", body)
		requireAccepted(t, f, "/pull/reports/ack?max=1&wait=0s", body)
		require.EqualValues(t, 2, poll(t, f, "/pull/books?wait=2m")[0].Position)
	})
	t.Run("its cancellation moves too, and waits for the worker", func(t *testing.T) {
		f, body := leaseFirst(t)
		require.Equal(t, admin.CancelUndecided, f.cancel("reports", 1, 0))
		f.apply(workers("reports", "Other"), books)

		require.Empty(t, poll(t, f, "/pull/books?wait=300ms"))
		require.Eventually(t, func() bool {
			_, text := f.post(t, "/pull/reports/extend", body)
			return strings.Contains(text, "cancelled")
		}, testkit.Limit, time.Millisecond)
		requireAccepted(t, f, "/pull/reports/nack", body)
		require.EqualValues(t, 2, poll(t, f, "/pull/books?wait=2m")[0].Position)
		f.awaitQuery("books", `SELECT consumer FROM outlog_discards`)
	})
	t.Run("the target that has handed it over refuses a cancellation", func(t *testing.T) {
		f, body := leaseFirst(t, workers("audit", orders...))
		require.Len(t, poll(t, f, "/pull/audit?wait=2m"), 1)
		require.Equal(t, admin.CancelUndecided, f.cancel("reports", 1, 0))
		f.apply(workers("reports", "Other"), books, workers("audit", orders...))

		f.awaitQuery("books", `SELECT consumer FROM outlog_cancellations`)
		_, err := admin.Cancel(t.Context(), t.Context(), f.node.Store(), "reports", f.eventIDAt(1), "")
		require.ErrorContains(t, err, "reports does not receive this event")
		requireAccepted(t, f, "/pull/reports/nack", body)
		require.EqualValues(t, 2, poll(t, f, "/pull/books?wait=2m")[0].Position)
	})
	t.Run("a rollback takes it back from a target that is gone", func(t *testing.T) {
		f, body := leaseFirst(t)
		f.apply(workers("reports", "Other"), books)
		f.apply(workers("reports", "OrderPlaced", "Other"))

		requireAccepted(t, f, "/pull/books/ack", body)
		require.EqualValues(t, 2, f.next(t, leasedEvent{}).Position)
	})
	t.Run("a webhook waits for it, and gets it after a failure", func(t *testing.T) {
		received := make(chan leasedEvent, 2)
		server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			var event leasedEvent
			if json.NewDecoder(r.Body).Decode(&event) == nil && r.Header.Get("Outlog-Target") == "books" {
				received <- event
			}
		}))
		t.Cleanup(server.Close)
		hook := books
		hook.To = &webhook.Webhook{URL: server.URL}

		f, body := leaseFirst(t)
		f.apply(workers("reports", "Other"), hook)
		f.awaitQuery("running", `SELECT state FROM outlog_parked WHERE consumer = 'books' AND position = 1`)
		require.Empty(t, received)

		requireAccepted(t, f, "/pull/reports/nack", body[:len(body)-1]+`,"after":"0s"}`)
		require.EqualValues(t, 1, testkit.Receive(t, received).Position)
		require.EqualValues(t, 2, testkit.Receive(t, received).Position)
	})
	t.Run("a start takes it back if a kill has prevented the release", func(t *testing.T) {
		f, body := leaseFirst(t)
		giver := f.runner("reports").leases()
		heir, err := openLeases(f.newEnv("books"))
		require.NoError(t, err)
		pull.Move(giver, heir, pull.OpenEvents(giver))
		heir.Close()

		f.hasApplied = false
		f.apply(workers("reports", "OrderPlaced", "Other"))

		requireAccepted(t, f, "/pull/reports/ack", body)
		require.EqualValues(t, 2, f.next(t, leasedEvent{}).Position)
	})
	t.Run("a lease that has not moved counts only at its own target", func(t *testing.T) {
		f, body := leaseFirst(t, workers("audit", orders...))

		status, text := f.post(t, "/pull/audit/ack", body)
		require.Equal(t, 409, status, text)
	})
}
