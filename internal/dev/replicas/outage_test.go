//go:build unix

package replicas

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/node"
)

// While the replica is unreachable, each way of asking says what an event waits for.
func TestOutageIsExplained(t *testing.T) {
	t.Parallel()
	s := newShop(t, newMachine(t, newBucket(t)))
	s.bucket.cutOff(t, claimsName)
	var requests atomic.Int64
	webhook := startWebhook(t, func(event) error {
		requests.Add(1)
		return nil
	})
	s.startOutlog(t, "deliver: { crm: { webhook: "+webhook+" } }")
	get := func(path string) (int, string) {
		status, body, err := s.request(t.Context(), "GET", path, nil)
		require.NoError(t, err)
		return status, string(body)
	}

	order, err := s.placeOrder()
	require.NoError(t, err)
	require.ErrorContains(t, s.postEvent(t.Context(), "home"), "not yet replicated")
	eventually(t, "status reports the replica", func() bool {
		output, _ := s.run(outlogProgram, "status")
		return strings.Contains(output, "events wait for the replica")
	})

	table, _ := s.run(outlogProgram, "status")
	require.Regexp(t, `crm +waiting for the replica +2 `, table, "the order's row counts as waiting")
	require.Equal(t, os.Getenv("OUTLOG_TEST_MINIO") != "", strings.Contains(table, "its keys"), "a folder has no keys")

	require.Contains(t, s.mustRun(t, outlogProgram, "explain", "home"), "it waits for the replica")
	output, _ := s.run(outlogProgram, "explain", order)
	require.Contains(t, output, "wait for the replica")

	log := openDatabase(t, s.path(logFile))
	require.Equal(t, 1, count(t, log, "outbox"), "the order is not imported")
	for id := range queryMap(t, log, `SELECT event_id, position FROM outbox`) {
		_, page := get("/status/event/" + id)
		require.Contains(t, page, "waits for the replica")
	}

	_, metrics := get("/metrics")
	for _, file := range []string{appFile, logFile} {
		require.Regexp(t, `outlog_replica_lag_seconds\{file=".*`+regexp.QuoteMeta(file)+`"\} [1-9]`, metrics)
	}
	status, _ := get("/events?limit=1")
	require.Equal(t, http.StatusServiceUnavailable, status)
	require.Zero(t, requests.Load())

	s.bucket.repair(t)
	eventually(t, "both events are delivered", func() bool { return requests.Load() == 2 })
	eventually(t, "status is healthy", func() bool {
		output, err := s.run(outlogProgram, "status", "--check")
		return err == nil && !strings.Contains(output, "replica")
	})
}

// The commands cannot ask a program that serves no HTTP, and know of its replica anyway.
func TestOutageOfAProgramIsExplained(t *testing.T) {
	t.Parallel()
	m := newMachine(t, newBucket(t))
	m.bucket.cutOff(t, claimsName)
	dir := filepath.Dir(logFile)
	n := m.startProgram(t, node.Options{})
	require.NoError(t, n.Handle(recordingConsumer("crm", "Do", &ledger{})))
	placed, err := placeOrder(t.Context(), n, "1", "")
	require.NoError(t, err)

	eventually(t, "status reports the replica", func() bool {
		output, _ := m.run(outlogProgram, "status", "--dir", dir)
		return strings.Contains(output, "events wait for the replica")
	})
	require.Contains(t, m.mustRun(t, outlogProgram, "explain", placed.ID, "--dir", dir), "it waits for the replica")

	m.bucket.repair(t)
	require.NoError(t, n.Drain(testkit.Limited(t)))
	require.NotContains(t, m.mustRun(t, outlogProgram, "status", "--dir", dir), "replica")
}

// Without the replica, a stop could wait for the application's last events until drain_timeout is over.
func TestStopIsPromptDuringAnOutage(t *testing.T) {
	t.Parallel()
	s := newShop(t, newMachine(t, newBucket(t)))
	_, err := s.placeOrder()
	require.NoError(t, err)
	s.bucket.cutOff(t, claimsName)
	outlog := s.startOutlog(t, "drain_timeout: 10m\ndeliver: { crm: { command: [\"true\"] } }", "--", "sleep", "600")
	require.ErrorContains(t, s.postEvent(t.Context(), "home"), "not yet replicated")
	eventually(t, "the event waits for the replica", func() bool {
		output, _ := s.run(outlogProgram, "explain", "home")
		return strings.Contains(output, "waits for the replica")
	})

	outlog.stop(t)
}

// A success that waits for the application's replica survives a stop, commands and a start, and is not repeated.
func TestSuccessWaitsInTheAckLog(t *testing.T) {
	t.Parallel()
	s := newShop(t, newMachine(t, newBucket(t)))
	var requests atomic.Int64
	received, answer := make(chan struct{}, 10), make(chan struct{})
	settings := fmt.Sprintf("deliver: { crm: { webhook: %s } }", startWebhook(t, func(e event) error {
		requests.Add(1)
		received <- struct{}{}
		<-answer
		return s.recordWork("crm", e)
	}))
	outlog := s.startOutlog(t, settings)
	log := openDatabase(t, s.path(logFile))

	_, err := s.placeOrder()
	require.NoError(t, err)
	testkit.Receive(t, received)
	s.bucket.cutOff(t, appName)
	close(answer)
	eventually(t, "the work is done", func() bool { return count(t, s.db, "work") == 1 })

	outlog.stop(t)
	s.mustRun(t, outlogProgram, "pause", "crm")
	s.mustRun(t, outlogProgram, "resume", "crm")
	s.startOutlog(t, settings).stop(t)
	s.startOutlog(t, settings)
	require.ErrorContains(t, s.postEvent(t.Context(), "home"), "not yet replicated", "the start does not wait for the replica")
	eventually(t, "the target runs", func() bool { return count(t, log, "outlog_consumers WHERE running") == 1 })
	require.Zero(t, count(t, log, "outlog_inbox"))

	time.Sleep(500 * time.Millisecond) // A wrong repeat would be sent now.
	s.bucket.repair(t)
	eventually(t, "both successes are stored", func() bool { return count(t, log, "outlog_inbox") == 2 })
	require.EqualValues(t, 2, requests.Load())
}

// After a minute, an import that makes no progress would count as hung, and would no longer delay reminders.
func TestLongOutageBlamesOnlyTheReplica(t *testing.T) {
	testkit.OnlyWhole(t)
	t.Parallel()
	s := newShop(t, newMachine(t, newBucket(t)))
	seen := &ledger{}
	webhook := startWebhook(t, func(e event) error {
		seen.record(e.AggregateID, e)
		return nil
	})
	s.startOutlog(t, "deliver: { crm: { webhook: "+webhook+", max_delay: 1m } }")
	remind := func(visit string, after time.Duration) {
		now := time.Now().UTC()
		headers := fmt.Sprintf(`{"not_before": %q, "outlog_supersedes": %q}`,
			now.Add(after).Format(time.RFC3339Nano), now.Format(time.RFC3339Nano))
		_, err := s.db.Exec(`INSERT INTO outbox (aggregate_type, aggregate_id, type, payload, headers)
			VALUES ('visit', ?, 'Due', '{}', ?)`, visit, headers)
		require.NoError(t, err)
	}

	remind("moved", 70*time.Second)
	remind("first", 0)
	seen.awaitMore(t, 0, "first")
	s.bucket.cutOff(t, appName)
	remind("moved", 24*time.Hour)
	require.NoError(t, s.postEvent(t.Context(), "home"))
	require.NoError(t, s.postEvent(t.Context(), "home"))
	time.Sleep(80 * time.Second)

	var status struct{ Health []struct{ Component string } }
	output := s.mustRun(t, outlogProgram, "status", "--json")
	require.NoError(t, json.Unmarshal([]byte(output), &status))
	require.Len(t, status.Health, 1, output)
	require.Equal(t, "replica", status.Health[0].Component)
	code, _, err := s.request(t.Context(), "GET", "/readyz", nil)
	require.NoError(t, err)
	require.Equal(t, http.StatusServiceUnavailable, code)

	s.bucket.repair(t)
	remind("last", 0)
	seen.awaitMore(t, 0, "last")
	require.Empty(t, seen.events("moved"), "the reminder was moved before it was due")
}
