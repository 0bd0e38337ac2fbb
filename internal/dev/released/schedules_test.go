package released

import (
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/manage"
	"outlog/node"
	"outlog/outbox"
)

func TestFailedAndWaitingRunsEndAsInTheirVersion(t *testing.T) {
	eachVersionWith(t, "schedules", func(t *testing.T, version string) {
		state := readOriginalState(t, version, "schedules")
		require.Equal(t, 1, state.parked[Invoices+" dead"])
		n, _ := runApp(t, node.Options{Dir: unpack(t, version, "schedules"), Now: state.clock.now, Schedules: Nightly()})
		require.NoError(t, n.Handle(NightlyJob(n, Invoices, nil)))
		require.NoError(t, n.Handle(NightlyJob(n, Reports, nil)))
		require.Equal(t, 1, query[int](t, n, `SELECT count(*) FROM outlog_schedule_failures`))

		retried, err := manage.RetryAll(t.Context(), n, Invoices)
		require.NoError(t, err)
		require.Equal(t, 1, retried)
		require.NoError(t, manage.Resume(t.Context(), n, Reports))
		drain(t, n)

		events, err := n.Log().Read(t.Context(), 0, outbox.Page{})
		require.NoError(t, err)
		require.Equal(t, idsOf(readOriginalState(t, version, "schedules-finished").events), idsOf(events),
			"the retry appends nothing, the stale run is skipped, and the waiting run's event has the same id")
		require.Zero(t, query[int](t, n, `SELECT count(*) FROM outlog_schedule_failures`))
		requireWhole(t, n, state)
	})
}

func idsOf(events []outbox.Record) (ids []string) {
	for _, e := range events {
		ids = append(ids, e.EventID)
	}
	return ids
}

func TestRequestedRunStillWaits(t *testing.T) {
	eachVersionWith(t, "run-now", func(t *testing.T, version string) {
		state := readOriginalState(t, version, "run-now")
		n, _ := runApp(t, node.Options{Dir: unpack(t, version, "run-now"), Now: state.clock.now, Schedules: Nightly()})
		require.NoError(t, n.Handle(NightlyJob(n, Invoices, nil)))
		require.NoError(t, n.Handle(NightlyJob(n, Reports, nil)))
		count := func(eventType string) int {
			return query[int](t, n, `SELECT count(*) FROM outbox WHERE type = ?`, eventType)
		}
		require.Zero(t, count("NightlyDue"))

		require.NoError(t, manage.Resume(t.Context(), n, Invoices))
		require.NoError(t, manage.Resume(t.Context(), n, Reports))
		drain(t, n)

		require.Equal(t, 1, count("NightlyDue"))
		require.Equal(t, 2, count("Done"))
	})
}
