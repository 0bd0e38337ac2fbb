package standalone

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/event"
	"outlog/internal/dev/testkit"
	"outlog/node"
	"outlog/ops"
	"outlog/schedule"
)

func TestOperatorSeesTheSchedulesThatTheProgramHas(t *testing.T) {
	t.Parallel()
	ctx := testkit.Limited(t)
	dir := t.TempDir()
	due := event.Define[schedule.Run]("job", "Due")
	var days atomic.Int64
	runWith := func(names ...string) *node.Node {
		opts := node.Options{Dir: dir, NoBroker: true, Logger: new(testkit.Lines).Logger()}
		opts.Now = func() time.Time { return time.Date(2026, 3, 1+int(days.Load()), 12, 0, 0, 0, time.UTC) }
		for _, name := range names {
			opts.Schedules = append(opts.Schedules, schedule.Options{Name: name, Event: due, Cron: "30 2 * * *", Location: time.UTC})
		}
		n, err := node.Open(ctx, opts)
		require.NoError(t, err)
		t.Cleanup(func() { _ = n.Close() })

		die := due.Do(func(context.Context, consumer.Event[schedule.Run]) error { return consumer.Permanent(io.ErrClosedPipe) })
		require.NoError(t, n.Handle(consumer.Options{Name: "jobs", Start: consumer.Beginning, Routes: []consumer.Route{die}}))
		require.NoError(t, n.Start(ctx))
		return n
	}
	get := func(n *node.Node, path string) string {
		response := httptest.NewRecorder()
		ops.Authorized(ops.Handler(n)).ServeHTTP(response, httptest.NewRequestWithContext(ctx, http.MethodGet, path, nil))
		require.Equal(t, http.StatusOK, response.Code)
		return response.Body.String()
	}

	n := runWith("backup", "fines")
	require.Regexp(t, `\nfines +never +- +- +2026-03-02T02:30:00Z +30 2 \* \* \* UTC`, call(t, ctx, "status --dir "+dir).stdout)
	for range 2 {
		days.Add(1)
		require.NoError(t, n.Drain(ctx))
	}
	require.NoError(t, n.Close())
	n = runWith("backup")

	status := call(t, ctx, "status --dir "+dir).stdout
	require.Regexp(t, `\nbackup +2026-03-03T02:30:00Z +dead +\S+ +2026-03-04T02:30:00Z`, status)
	require.NotContains(t, status, "\nfines")
	require.Contains(t, call(t, ctx, "explain job/backup --dir "+dir).stdout, "the next run of the schedule has replaced it")

	page := get(n, "/status")
	require.Regexp(t, `(?s)<h3>backup</h3>.*2026-03-03T02:30:00Z.*2026-03-04T02:30:00Z`, page)
	require.NotContains(t, page, "<h3>fines</h3>")

	metrics := get(n, "/metrics")
	require.Contains(t, metrics, `outlog_schedule_last_run_time_seconds{schedule="backup"} 1.772505e+09`)
	require.NotContains(t, metrics, `schedule="fines"`)
}
