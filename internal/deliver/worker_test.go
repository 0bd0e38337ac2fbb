package deliver

import (
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"runtime"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/deliver/pull"
	"outlog/internal/dev/testkit"
)

// pullClient is the HTTP interface of the pull targets, called without a network.
type pullClient struct{ handler http.Handler }

func (client *pullClient) post(t *testing.T, path, body string) (int, string) {
	t.Helper()
	w := httptest.NewRecorder()
	client.handler.ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), "POST", path, strings.NewReader(body)))
	answer, err := io.ReadAll(w.Result().Body)
	require.NoError(t, err)
	return w.Code, string(answer)
}

// pull asks for events and returns their receipts and ids.
func (client *pullClient) pull(t *testing.T, query string) (receipts, ids []string) {
	t.Helper()
	status, text := client.post(t, "/pull/reports"+query, "")
	require.Equal(t, 200, status, text)
	var answer struct {
		Events []struct{ Receipt, Type, ID string }
	}
	require.NoError(t, json.Unmarshal([]byte(text), &answer))
	require.NotNil(t, answer.Events, text)
	for _, e := range answer.Events {
		require.Equal(t, "OrderPlaced", e.Type)
		receipts, ids = append(receipts, e.Receipt), append(ids, e.ID)
	}
	return receipts, ids
}

func receipts(list ...string) string {
	body, _ := json.Marshal(map[string][]string{"receipts": list})
	return string(body)
}

// TestLeasesHoldNoPayloads: no layer between the log and a worker keeps an event that is leased.
// It measures the heap, so it must not run in parallel.
func TestLeasesHoldNoPayloads(t *testing.T) {
	testkit.OnlyWhole(t)
	const events, size = 40, 512 << 10
	heap := func() int64 {
		runtime.GC()
		runtime.GC() // the second one empties the pools
		var m runtime.MemStats
		runtime.ReadMemStats(&m)
		return int64(m.HeapAlloc)
	}
	f := start(t, Spec{Name: "reports", To: &pull.Pull{}})
	before := heap()
	for i := range events {
		f.emit(strconv.Itoa(i), strconv.Itoa(i)+strings.Repeat("x", size))
		leased, _ := f.pull(t, "?wait=2m&lease=10m")
		require.Len(t, leased, 1)
	}
	require.Less(t, heap()-before, int64(events*size/2))
}
