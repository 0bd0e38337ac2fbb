package run

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"outlog/internal/testkit"
	"outlog/outbox"
)

// shows waits until a page of the console contains a text, and returns the page.
func (s *started) shows(path, text string) (page string) {
	s.t.Helper()
	require.EventuallyWithT(s.t, func(t *assert.CollectT) {
		resp, err := http.Get("http://" + s.address + "/status/" + path)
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
func (s *started) eventPage(position int64) string {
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
	s.shows(s.eventPage(4), ">delivered<")
	s.shows(s.eventPage(2), ">delivered<")
	for _, position := range []int64{1, 3} {
		page := s.shows(s.eventPage(position), "<code>when</code> expression did not accept it")
		require.NotContains(t, page, ">delivered<")
	}
	require.Equal(t, 2, strings.Count(s.shows("find?q=order/a", "skipped"), "skipped"))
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
	require.NotContains(t, s.shows(s.eventPage(1), ">delivered<"), "rate</code>")
	a.emit("b", "Placed", `{}`)
	s.shows(s.eventPage(2), "the <code>rate</code> of crm limits its attempts to 2 per hour")
}
