package console

import (
	"encoding/json"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/url"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/node"
	"outlog/outbox"
	"outlog/outlogtest"
	"outlog/target"
)

// jobQueue is a node with the pull target "jobs".
type jobQueue struct {
	t       *testing.T
	workers http.Handler
	pages   http.Handler
}

type leasedJob struct {
	Receipt string
	EventID string `json:"event_id"`
}

func startJobQueue(t *testing.T, jobs int) jobQueue {
	n := outlogtest.New(t, outlogtest.With(node.Options{NoBroker: true, Logger: slog.New(slog.DiscardHandler)}))
	targets, err := target.Add(t.Context(), n.Node, target.Options{Name: "jobs", Start: consumer.Beginning, To: target.Pull{}})
	require.NoError(t, err)
	t.Cleanup(targets.Close)

	for number := range jobs {
		n.MustAppend(outbox.Event{AggregateType: "export", AggregateID: fmt.Sprint(number), Type: "Requested", Data: number})
	}
	return jobQueue{t, targets, http.StripPrefix("/status", Handler(n.Engine(), slog.New(slog.DiscardHandler)))}
}

func (q jobQueue) request(path string, receipt string) *httptest.ResponseRecorder {
	response := httptest.NewRecorder()
	q.workers.ServeHTTP(response, httptest.NewRequest("POST", "/pull/jobs"+path, strings.NewReader(`{"receipts":["`+receipt+`"]}`)))
	return response
}

func (q jobQueue) lease() leasedJob {
	var response struct{ Events []leasedJob }
	require.NoError(q.t, json.Unmarshal(q.request("?lease=1h", "").Body.Bytes(), &response))
	require.Len(q.t, response.Events, 1)
	return response.Events[0]
}

// text returns a page without its markup.
func (q jobQueue) text(path string) string {
	_, body := get(q.t, q.pages, "/status"+path)
	return strings.Join(strings.Fields(regexp.MustCompile(`<[^>]*>`).ReplaceAllString(body, " ")), " ")
}

func TestEachJobIsInOneCount(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := startJobQueue(t, 8)
		q.request("/nack", q.lease().Receipt)
		synctest.Sleep(20 * time.Second)
		for range 3 { // One of them is the second attempt.
			q.lease()
		}
		synctest.Sleep(10 * time.Second)

		require.Contains(t, q.text("/"), "waiting 5 running 3 failing 0")
		for state, want := range map[string]int{"waiting": 5, "running": 3, "failing": 0} {
			page := q.text("/consumer/jobs?state=" + state)
			require.Contains(t, page, "waiting 5 running 3 delayed 0 failing 0")
			require.Len(t, regexp.MustCompile(`export/\d`).FindAllString(page[strings.Index(page, "Deliveries waiting"):], -1), want, state)
		}
	})
}

func TestEndingALeaseNeedsAConfirmation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := startJobQueue(t, 1)
		job := q.lease()
		synctest.Sleep(time.Minute)
		q.request("/extend?lease=1h", job.Receipt)
		synctest.Sleep(7 * time.Second)
		form := url.Values{"do": {"revoke"}, "consumer": {"jobs"}, "event": {job.EventID}}

		require.Contains(t, q.text("/consumer/jobs?state=running"), "lease renewed 7s ago")
		question := post(q.pages, form).Body.String()
		require.Contains(t, question, "last renewed its lease 7s ago")

		// A page from before the lease has this button.
		post(q.pages, url.Values{"do": {"redrive"}, "consumer": {"jobs"}, "event": {job.EventID}, "confirm": {"yes"}})
		synctest.Sleep(5 * time.Second)
		require.Equal(t, http.StatusOK, q.request("/extend?lease=1h", job.Receipt).Code)

		post(q.pages, hiddenFields(question))
		synctest.Sleep(5 * time.Second)
		require.Equal(t, http.StatusConflict, q.request("/extend?lease=1h", job.Receipt).Code)

		// The confirmation was about the first lease.
		next := q.lease()
		synctest.Sleep(5 * time.Second)
		post(q.pages, hiddenFields(question))
		synctest.Sleep(5 * time.Second)
		require.Equal(t, http.StatusOK, q.request("/extend?lease=1h", next.Receipt).Code)
	})
}

func TestGiveUpARunningJob(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := startJobQueue(t, 1)
		job := q.lease()
		_, page := get(t, q.pages, "/status/event/"+job.EventID)
		require.Contains(t, page, `value="cancel"`)

		question := post(q.pages, url.Values{"do": {"cancel"}, "consumer": {"jobs"}, "event": {job.EventID}}).Body.String()
		done := post(q.pages, hiddenFields(question))
		require.Contains(t, q.text(done.Header().Get("Location")[1:]), "Its attempt has not ended yet")

		q.request("/nack", job.Receipt)
		synctest.Sleep(time.Second)
		require.Contains(t, q.text("/event/"+job.EventID), "It was cancelled")
	})
}
