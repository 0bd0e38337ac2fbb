package deliver

import (
	"encoding/json"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"runtime"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/datadir"
	"outlog/internal/deliver/pull"
	"outlog/internal/deliver/targetfile"
	"outlog/internal/dev/testkit"
	"outlog/internal/engine/dispatch"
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

// leasedEvent is what the tests read of an event in a poll's response.
type leasedEvent struct {
	Receipt  string
	Position int64
	Attempt  int

	IsLastAttempt bool `json:"last_attempt"`
}

// next acknowledges the previous event, if there is one, and returns the next.
func (client *pullClient) next(t *testing.T, previous leasedEvent) leasedEvent {
	t.Helper()
	path := "/pull/reports/ack?max=1&wait=2m"
	if previous.Receipt == "" {
		path = "/pull/reports?wait=2m"
	}

	status, text := client.post(t, path, receipts(previous.Receipt))
	require.Equal(t, 200, status, text)
	var response struct{ Events []leasedEvent }
	require.NoError(t, json.Unmarshal([]byte(text), &response))
	require.Len(t, response.Events, 1)
	return response.Events[0]
}

func TestOneWorkerGetsEventsInCommitOrder(t *testing.T) {
	t.Parallel()
	const events = 200
	random := rand.New(rand.NewPCG(testkit.Seed(t), 0))
	f := start(t)
	for range events {
		f.emit(strconv.Itoa(random.IntN(12)), 0)
	}
	f.apply(Spec{Name: "reports", To: &pull.Pull{}})

	var event leasedEvent
	for position := range int64(events) {
		event = f.next(t, event)
		require.Equal(t, position+1, event.Position)
	}
}

// TestRetryOvertakesABacklog also checks that claims end with the worker's requests.
func TestRetryOvertakesABacklog(t *testing.T) {
	t.Parallel()
	const events, failures = 300, 3
	f := start(t)
	for i := range events {
		f.emit(strconv.Itoa(i), 0)
	}
	backoff := dispatch.Schedule{BackoffMin: time.Millisecond, BackoffMax: time.Millisecond}
	f.apply(Spec{Name: "reports", To: &pull.Pull{}, Schedule: backoff})
	var failed []string
	for len(failed) < failures { // A poll may respond with fewer events than it has asked for.
		more, _ := f.pull(t, "?max="+strconv.Itoa(failures-len(failed)))
		failed = append(failed, more...)
	}
	f.post(t, "/pull/reports/nack", receipts(failed...))
	f.awaitQuery(strconv.Itoa(failures), `SELECT count(*) FROM outlog_parked WHERE attempts = 1`)

	event := f.next(t, leasedEvent{})
	for event.Attempt == 1 {
		require.Less(t, event.Position, int64(events), "the retry has waited for the whole backlog")
		time.Sleep(time.Millisecond) // the job
		event = f.next(t, event)
	}

	f.post(t, "/pull/reports/ack", receipts(event.Receipt))
	f.awaitQuery("0", `SELECT count(*) FROM outlog_parked WHERE state = 'running'`)
}

// TestLeaseWithoutARow starts as after a kill in a job's first second: only the lease file knows of the job.
func TestLeaseWithoutARow(t *testing.T) {
	t.Parallel()
	startWithLease := func(t *testing.T, position int64) *setFixture {
		f := start(t)
		f.emit("1", 1)
		f.emit("1", 2)

		lease := targetfile.Lease{Receipt: "before", Since: time.Now(), Until: time.Now().Add(time.Hour)}
		row := f.node.Store().Reader().QueryRow(`SELECT event_id FROM outbox WHERE position = ?`, position)
		require.NoError(t, row.Scan(&lease.EventID))
		line, err := json.Marshal(lease)
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(targetfile.Path(f.dir, datadir.Leases, "reports"), line, 0o600))

		f.apply(Spec{Name: "reports", To: &pull.Pull{}})
		return f
	}

	t.Run("its ack is stored although no worker asks", func(t *testing.T) {
		f := startWithLease(t, 1)
		f.awaitQuery("1", `SELECT position FROM outlog_parked WHERE state = 'running'`)

		status, text := f.post(t, "/pull/reports/ack", receipts("before"))
		require.Equal(t, 200, status, text)
		f.awaitQuery("1", `SELECT position FROM outlog_consumers WHERE position = 1 UNION ALL SELECT position FROM outlog_inbox`)
		require.EqualValues(t, 2, f.next(t, leasedEvent{}).Position)
	})
	t.Run("it does not overtake an unfinished event", func(t *testing.T) {
		f := startWithLease(t, 2)

		require.EqualValues(t, 1, f.next(t, leasedEvent{}).Position)
		f.awaitQuery("0", `SELECT count(*) FROM outlog_parked WHERE position = 2 AND state = 'running'`)
	})
}

// TestLateAck checks the answers of a worker whose lease has expired, while no other worker asks.
func TestLateAck(t *testing.T) {
	t.Parallel()
	expire := func(t *testing.T, attempts int) (*setFixture, string) {
		t.Parallel()
		f := start(t, Spec{Name: "reports", To: &pull.Pull{}, MaxAttempts: attempts})
		f.emit("1", 1)
		f.emit("1", 2)

		leased, _ := f.pull(t, "?wait=2m&lease=1s")
		f.awaitQuery("1", `SELECT count(*) FROM outlog_parked WHERE attempts = 1`)
		return f, receipts(leased...)
	}

	t.Run("finishes a job that waits for its retry", func(t *testing.T) {
		f, body := expire(t, 2)

		status, text := f.post(t, "/pull/reports/ack", body)
		require.Equal(t, 200, status, text)
		f.awaitQuery("0", `SELECT count(*) FROM outlog_parked WHERE position = 1`)
		require.EqualValues(t, 2, f.next(t, leasedEvent{}).Position)
	})
	t.Run("is refused for a dead job", func(t *testing.T) {
		f, body := expire(t, 1)

		status, text := f.post(t, "/pull/reports/ack", body)
		require.Equal(t, 409, status, text)
	})
}

func TestOnlyTheLastAttemptIsMarked(t *testing.T) {
	t.Parallel()
	f := start(t, Spec{Name: "reports", To: &pull.Pull{}, MaxAttempts: 2, BackoffMin: time.Millisecond})
	f.emit("1", 1)

	first := f.next(t, leasedEvent{})
	require.False(t, first.IsLastAttempt)

	f.post(t, "/pull/reports/nack", receipts(first.Receipt))
	require.True(t, f.next(t, leasedEvent{}).IsLastAttempt)
}
