package run

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"outlog/internal/admin"
	"outlog/internal/base/platform"
	"outlog/internal/dev/testkit"
	"outlog/internal/health"
	"outlog/node"
	"outlog/outbox"
	"outlog/store"
)

// awaitPageText waits until a page of the console contains a text, and returns the page.
func (s *runningService) awaitPageText(path, text string) (page string) {
	s.t.Helper()
	require.EventuallyWithT(s.t, func(t *assert.CollectT) {
		resp, err := http.Get(s.url() + "/status/" + path)
		require.NoError(t, err)
		defer resp.Body.Close()
		body, err := io.ReadAll(resp.Body)
		require.NoError(t, err)
		_, page, _ = strings.Cut(string(body), "</style>")
		require.Contains(t, page, text)
	}, testkit.Limit, 10*time.Millisecond)
	return page
}

// eventPage waits for the event at a position, and returns the path of its page.
func (s *runningService) eventPage(position int64) string {
	var r outbox.Record
	require.Eventually(s.t, func() bool {
		var err error
		r, err = outbox.AtFrom(s.t.Context(), s.node.Store().Reader(), position)
		return err == nil
	}, testkit.Limit, 10*time.Millisecond)
	return "event/" + r.EventID
}

// TestPagesShowWhatWhenSkipped: also for an event in the middle of a batch.
func TestPagesShowWhatWhenSkipped(t *testing.T) {
	a, batches := newApp(t), newBatchReceiver(t)
	a.exec(`INSERT INTO outbox (aggregate_type, aggregate_id, type, payload) SELECT 'order', 'a', 'Placed', value FROM json_each('[1, 900, 2, 901]')`)
	s := launch(t, a.config(fmt.Sprintf("deliver: { crm: { webhook: %q, batch: 10, from: beginning, when: .payload > 500 } }\n", batches)))
	s.awaitPageText(s.eventPage(4), ">delivered<")
	s.awaitPageText(s.eventPage(2), ">delivered<")
	for _, position := range []int64{1, 3} {
		page := s.awaitPageText(s.eventPage(position), "<code>when</code> expression did not accept it")
		require.NotContains(t, page, ">delivered<")
	}
	require.Equal(t, 2, strings.Count(s.awaitPageText("find?q=order/a", "skipped"), "skipped"))
}

func newBatchReceiver(t *testing.T) (url string) {
	srv := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	t.Cleanup(srv.Close)
	return srv.URL
}

func TestEventPageNamesTheRate(t *testing.T) {
	a, crm := newApp(t), newReceiver(t)
	s := launch(t, a.config(fmt.Sprintf("deliver: { crm: { webhook: %q, rate: 2/h } }\n", crm.url)))
	a.emit("a", "Placed", `{}`)
	const deliveredState = ">delivered</span></h3>" // The list of attempts may show the success a moment earlier.
	require.NotContains(t, s.awaitPageText(s.eventPage(1), deliveredState), "rate</code>")
	a.emit("b", "Placed", `{}`)
	s.awaitPageText(s.eventPage(2), "the <code>rate</code> of crm limits it to 2 attempts per hour")
}

func TestEventPageNamesARateOfRequests(t *testing.T) {
	a, crm := newApp(t), newReceiver(t)
	s := launch(t, a.config(fmt.Sprintf("deliver: { crm: { webhook: %q, rate: 2 requests/h, burst: 2 } }\n", crm.url)))
	for range 3 {
		a.emit("a", "Placed", `{}`)
	}
	s.awaitPageText(s.eventPage(3), "limits it to 2 requests per hour, after a burst of 2")
}

// TestOperatorEndsALease: only a redrive that names the event and the target does, also while
// outlog is stopped, and the request does not end the next worker's lease.
func TestOperatorEndsALease(t *testing.T) {
	t.Parallel()
	a := newApp(t)
	c := a.config("deliver: { reports: { pull: true } }\n")
	s := launch(t, c)
	a.emit("a", "Placed", `{}`)
	ask := "?lease=24h&wait=" + testkit.Limit.String()
	first := s.workerRequest(ask, "")
	id := first.Events[0].EventID
	s.awaitPageText("event/"+id, "A worker holds it")
	n, err := admin.Redrive(t.Context(), s.node.Store(), admin.Selector{Consumer: "reports"}, "")
	require.NoError(t, err)
	require.Zero(t, n)
	n, err = admin.Redrive(t.Context(), s.node.Store(), admin.Selector{EventID: id}, "")
	require.NoError(t, err)
	require.Zero(t, n)
	why, err := admin.WhyUnchanged(t.Context(), s.node.Store(), admin.Selector{EventID: id})
	require.NoError(t, err)
	require.Contains(t, why, "a worker holds it")
	explained, err := admin.ExplainEvent(t.Context(), s.node.Store(), id)
	require.NoError(t, err)
	require.Contains(t, explained.Consumers[0].Explanation.Advice(), "`outlog retry "+id+" --target reports` ends the lease")

	leasedSince := admin.LeasedSince(s.node.Store(), "reports", id).UTC().Format(time.RFC3339Nano)
	form := url.Values{"do": {"revoke"}, "consumer": {"reports"}, "event": {id}, "since": {leasedSince}, "confirm": {"yes"}}
	pressed, err := http.PostForm(s.url()+"/status/act", form)
	require.NoError(t, err)
	require.NoError(t, pressed.Body.Close())
	require.Len(t, s.workerRequest(ask, "").Events, 1)
	late, err := http.Post(s.url()+"/pull/reports/ack", "application/json", strings.NewReader(first.receipts()))
	require.NoError(t, err)
	require.NoError(t, late.Body.Close())
	require.Equal(t, http.StatusConflict, late.StatusCode)

	s.stop()
	db, err := store.Open(t.Context(), store.Options{Path: node.DatabasePath(c.Dir), NoMigrate: true})
	require.NoError(t, err)
	n, err = admin.Redrive(t.Context(), db.Engine(), admin.Selector{EventID: id, Consumer: "reports"}, "the machine is gone")
	require.NoError(t, errors.Join(err, db.Close()))
	require.Equal(t, 1, n)
	s = launch(t, c)
	third := s.workerRequest(ask, "")
	require.Len(t, third.Events, 1)
	require.Empty(t, s.workerRequest("?wait=1500ms", "").Events, "the queue has checked the requests again by now")
	s.workerRequest("/ack", third.receipts())
	require.Contains(t, s.awaitPageText("event/"+id, ">delivered<"), "lease: the machine is gone")
	x, err := admin.ExplainEvent(t.Context(), s.node.Store(), id)
	require.NoError(t, err)
	require.Equal(t, 1, x.Consumers[0].Attempts)
}

func TestPagesHideVariablesInPaths(t *testing.T) {
	a := newApp(t)
	t.Setenv("STATE", platform.Resolve(a.dir))
	file := filepath.Join(t.TempDir(), FileName)
	require.NoError(t, os.WriteFile(file, []byte("database: ${STATE}/app.db\nhttp: 127.0.0.1:0\n"), 0o600))
	c, err := Read(file)
	require.NoError(t, err)
	s := launch(t, c)
	a.emit("a", "Placed", `{`)
	require.NotContains(t, s.awaitPageText("rows", "${STATE}"), filepath.Base(filepath.Dir(a.dir)))
	s.node.AddReasons(func(context.Context) []node.Reason {
		return []node.Reason{{Component: "disk", Symptom: health.SymptomDiskFilling, Severity: health.Warning, Advice: "run `outlog prune`"}}
	})
	require.NotContains(t, s.awaitPageText("", "outlog prune --dir ${STATE}"), filepath.Base(filepath.Dir(a.dir)))
}
