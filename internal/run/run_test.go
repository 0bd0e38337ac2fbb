package run

import (
	"context"
	"database/sql"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	standardwebhooks "github.com/standard-webhooks/standard-webhooks/libraries/go"
	"github.com/stretchr/testify/require"
	_ "modernc.org/sqlite"

	"outlog/internal/admin"
	"outlog/internal/base/retry"
	"outlog/internal/deliver"
	"outlog/internal/deliver/document"
	"outlog/internal/deliver/webhook"
	"outlog/internal/dev/testkit"
	"outlog/internal/health"
	"outlog/internal/run/check"
	"outlog/internal/run/settings"
	"outlog/node"
	"outlog/outbox"
)

// app is an application in another language: all that outlog sees of it is its file.
type app struct {
	t   *testing.T
	dir string
	db  *sql.DB
}

func newApp(t *testing.T) *app {
	t.Helper()
	a := &app{t: t, dir: testkit.RealTempDir(t)}
	var err error
	a.db, err = sql.Open("sqlite", filepath.Join(a.dir, "app.db")+"?_pragma=journal_mode(wal)&_pragma=busy_timeout(60000)")
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, a.db.Close()) })
	a.exec(`CREATE TABLE outbox (id INTEGER PRIMARY KEY AUTOINCREMENT, event_id TEXT NOT NULL DEFAULT (lower(hex(randomblob(16)))),
		aggregate_type TEXT NOT NULL, aggregate_id TEXT NOT NULL, type TEXT NOT NULL, payload TEXT NOT NULL, headers TEXT, created_at TEXT NOT NULL DEFAULT CURRENT_TIMESTAMP)`)
	return a
}

func (a *app) exec(statement string, args ...any) {
	a.t.Helper()
	_, err := a.db.ExecContext(a.t.Context(), statement, args...)
	require.NoError(a.t, err)
}

// emit commits an event of an order.
func (a *app) emit(order, eventType, payload string) {
	a.t.Helper()
	a.exec(`INSERT INTO outbox (aggregate_type, aggregate_id, type, payload) VALUES ('order', ?, ?, ?)`, order, eventType, payload)
}

func (a *app) config(text string) *Config {
	a.t.Helper()
	path := filepath.Join(a.dir, FileName)
	require.NoError(a.t, os.WriteFile(path, []byte("database: app.db\nhttp: 127.0.0.1:0\n"+text), 0o600))
	c, err := Read(path)
	require.NoError(a.t, err)
	return c
}

// runningService is a Runner that a test has started.
type runningService struct {
	t *testing.T
	*Runner
	address string
	logged  *testkit.Lines // at all levels
	stop    func()
}

// launch runs a configuration until the test ends, or stop is called.
func launch(t *testing.T, c *Config) *runningService {
	t.Helper()
	logged := &testkit.Lines{}
	r, err := Open(t.Context(), c, Options{From: c.From, Logger: slog.New(slog.NewTextHandler(logged, &slog.HandlerOptions{Level: slog.LevelDebug}))})
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(context.WithoutCancel(t.Context()))
	ready, ended := make(chan string, 1), make(chan error, 1)
	go func() { ended <- r.Run(ctx, func(address string) error { ready <- address; return nil }) }()
	s := &runningService{t: t, Runner: r, logged: logged, stop: sync.OnceFunc(func() {
		cancel()
		require.NoError(t, testkit.Receive(t, ended))
		require.NoError(t, r.Close())
	})}
	t.Cleanup(s.stop)
	select {
	case s.address = <-ready:
	case err := <-ended:
		ended <- err
		require.NoError(t, err)
		t.Fatal("it ended before it was ready")
	case <-time.After(testkit.Limit):
		t.Fatal("not ready")
	}
	return s
}

// url returns the address of the HTTP server, with the token as password.
func (s *runningService) url() string { return "http://:" + s.access.Token + "@" + s.address }

// reloadTo reloads with a configuration that was already read.
func (s *runningService) reloadTo(c *Config) error {
	_, err := s.Reload(s.t.Context(), func() (*Config, error) { return c, nil })
	return err
}

// receiver is the other side of a webhook.
type receiver struct {
	url    string
	mu     sync.Mutex
	status func(e document.Event) int
	got    chan document.Event // accepted
}

func newReceiver(t *testing.T) *receiver {
	r := &receiver{got: make(chan document.Event, 1000)}
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		body, err := io.ReadAll(q.Body)
		var e document.Event
		if err != nil || json.Unmarshal(body, &e) != nil {
			w.WriteHeader(http.StatusBadRequest)
			return
		}
		r.mu.Lock()
		defer r.mu.Unlock()
		if r.status != nil {
			if status := r.status(e); status != 200 {
				w.WriteHeader(status)
				return
			}
		}
		r.got <- e
	}))
	t.Cleanup(srv.Close)
	r.url = srv.URL
	return r
}

func (r *receiver) answer(status func(document.Event) int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.status = status
}

// next returns the payloads of the next n accepted events.
func (r *receiver) next(t *testing.T, n int) (payloads []string) {
	t.Helper()
	for range n {
		select {
		case e := <-r.got:
			payloads = append(payloads, string(e.Payload))
		case <-time.After(testkit.Limit):
			require.Len(t, payloads, n)
		}
	}
	return payloads
}

// TestFirstTargetsBeginWithTheOldestEvent: targets that are added later begin with new
// events instead.
func TestFirstTargetsBeginWithTheOldestEvent(t *testing.T) {
	a, first, later := newApp(t), newReceiver(t), newReceiver(t)
	a.emit("1", "OrderPlaced", "1")
	a.emit("1", "OrderPaid", "2")
	s := launch(t, a.config("deliver: { first: { webhook: "+first.url+" } }\n"))
	require.Equal(t, []string{"1", "2"}, first.next(t, 2))
	s.stop()

	c := a.config("deliver: { first: { webhook: " + first.url + " }, later: { webhook: " + later.url + " }, all: { webhook: " + later.url + "/all, from: beginning } }\n")
	report, err := check.Config(t.Context(), c.Config)
	require.NoError(t, err)
	require.True(t, report.OK)
	require.Equal(t, []int64{0, 0, 2}, []int64{report.Targets[0].Missed, report.Targets[1].Missed, report.Targets[2].Missed})
	s = launch(t, c)
	require.Equal(t, []string{"1", "2"}, later.next(t, 2), "all begins with the oldest")
	a.emit("1", "OrderShipped", "3")
	require.Equal(t, []string{"3"}, first.next(t, 1))
	require.Equal(t, []string{"3", "3"}, later.next(t, 2))
	s.stop()

	report, err = check.Config(t.Context(), a.config("").Config)
	require.NoError(t, err)
	require.Equal(t, []string{"all", "first", "later"}, report.RemovedTargets)
}

// TestFailingAggregateWaitsAlone: later events of an order wait for one that is refused,
// other orders do not, and the answer is kept with the attempt.
func TestFailingAggregateWaitsAlone(t *testing.T) {
	a, r := newApp(t), newReceiver(t)
	r.answer(func(e document.Event) int {
		if e.AggregateID == "bad" {
			return 500
		}
		return 200
	})
	s := launch(t, a.config("deliver: { crm: { webhook: "+r.url+", attempts: 1 } }\n"))
	a.emit("bad", "OrderPlaced", "1")
	a.emit("good", "OrderPlaced", "2")
	a.emit("bad", "OrderPaid", "3")
	a.emit("good", "OrderPaid", "4")
	require.Equal(t, []string{"2", "4"}, r.next(t, 2))
	require.Eventually(t, func() bool {
		status, err := admin.ReadStatus(t.Context(), s.node.Store())
		return err == nil && status.Consumers[0].Dead == 1 && status.Consumers[0].Blocked == 1
	}, testkit.Limit, 10*time.Millisecond)

	r.answer(nil)
	_, err := admin.Redrive(t.Context(), s.node.Store(), admin.Selector{All: true}, "")
	require.NoError(t, err)
	require.Equal(t, []string{"1", "3"}, r.next(t, 2), "in the order in which they happened")
}

// TestCorrectedPayloadIsDelivered: the receiver gets it, under the event's own id and before
// the later event of its aggregate.
func TestCorrectedPayloadIsDelivered(t *testing.T) {
	t.Parallel()
	a, r := newApp(t), newReceiver(t)
	refused := make(chan string, 10)
	r.answer(func(e document.Event) int {
		if string(e.Payload) == `{"qty":-1}` {
			refused <- e.EventID
			return 422
		}
		return 200
	})
	s := launch(t, a.config("deliver: { crm: { webhook: "+r.url+", attempts: 1 } }\n"))
	a.emit("17", "OrderPlaced", `{"qty":-1}`)
	a.emit("17", "OrderPaid", "{}")
	id := testkit.Receive(t, refused)
	require.Eventually(t, func() bool {
		corrected, err := admin.Correct(t.Context(), s.node.Store(), id, "crm", []byte(`{"qty":1}`), "a typing mistake")
		return err == nil && corrected.Count == 1
	}, testkit.Limit, 10*time.Millisecond, "once the event is dead")
	first := testkit.Receive(t, r.got)
	require.Equal(t, id, first.EventID)
	require.JSONEq(t, `{"qty":1}`, string(first.Payload))
	require.Equal(t, []string{"{}"}, r.next(t, 1))
}

// TestGonePausesTheTarget: the response is on record, and a resume begins with the event that was refused.
func TestGonePausesTheTarget(t *testing.T) {
	t.Parallel()
	a, r := newApp(t), newReceiver(t)
	r.answer(func(document.Event) int { return 410 })
	s := launch(t, a.config("deliver: { crm: { webhook: "+r.url+" } }\n"))
	a.emit("1", "OrderPlaced", "1")
	require.Eventually(t, func() bool {
		status, err := admin.ReadStatus(t.Context(), s.node.Store())
		return err == nil && status.Consumers[0].Paused && status.Consumers[0].PausedReason == "answered 410 Gone" && status.Consumers[0].Failing == 1
	}, testkit.Limit, 10*time.Millisecond)
	var list []admin.Explanation
	require.Eventually(t, func() bool { // responses are stored a moment later
		list, _, _ = admin.Explain(t.Context(), s.node.Store(), "1")
		return len(list) == 1 && len(list[0].Consumers[0].Responses) > 0
	}, testkit.Limit, 10*time.Millisecond)
	fate := list[0].Consumers[0]
	require.Zero(t, fate.Attempts)
	require.Equal(t, 410, fate.Responses[0].Status)
	require.Eventually(t, func() bool {
		return strings.Contains(fmt.Sprintf("%#v", s.node.Health(t.Context())), "outlog discard "+list[0].EventID)
	}, testkit.Limit, 10*time.Millisecond, "the advice for a receiver that refuses only this event")
	r.answer(nil)
	_, err := admin.Resume(t.Context(), s.node.Store(), "crm", "")
	require.NoError(t, err)
	require.Equal(t, []string{"1"}, r.next(t, 1))
}

// TestReload: a target is added, changed and taken out while the others go on; a
// configuration that cannot be used changes nothing.
func TestReload(t *testing.T) {
	a, kept, other := newApp(t), newReceiver(t), newReceiver(t)
	s := launch(t, a.config("deliver: { kept: { webhook: "+kept.url+" }, out: { webhook: "+other.url+"/out } }\n"))
	a.emit("1", "A", "1")
	require.Equal(t, []string{"1", "1"}, append(kept.next(t, 1), other.next(t, 1)...))

	require.NoError(t, s.reloadTo(a.config("deliver: { kept: { webhook: "+kept.url+" }, new: { webhook: "+other.url+", types: B } }\n")))
	require.NoError(t, s.node.WaitApplied(testkit.Limited(t), "new", 0))
	a.emit("1", "A", "2")
	a.emit("1", "B", "3")
	require.Equal(t, []string{"2", "3"}, kept.next(t, 2))
	require.Equal(t, []string{"3"}, other.next(t, 1), "out is out, and new has its type alone")

	wrong := a.config("retention: 30d\ndeliver: { kept: { webhook: " + other.url + " } }\n")
	require.ErrorContains(t, s.reloadTo(wrong), FileName+":3:1: retention: changing this requires a restart")
	a.emit("1", "B", "4")
	require.Equal(t, []string{"4", "4"}, append(kept.next(t, 1), other.next(t, 1)...), "nothing has changed")
}

// leasedEvents is what a worker gets.
type leasedEvents struct {
	Events []struct {
		Receipt string
		document.Event
	}
}

// workerRequest sends a request of a worker for reports.
func (s *runningService) workerRequest(path, body string) (answer leasedEvents) {
	resp, err := http.Post(s.url()+"/pull/reports"+path, "application/json", strings.NewReader(body))
	require.NoError(s.t, err)
	defer resp.Body.Close()
	require.Equal(s.t, 200, resp.StatusCode)
	require.NoError(s.t, json.NewDecoder(resp.Body).Decode(&answer))
	return answer
}

func (l *leasedEvents) receipts() string {
	var list []string
	for _, e := range l.Events {
		list = append(list, e.Receipt)
	}
	body, _ := json.Marshal(map[string][]string{"receipts": list})
	return string(body)
}

// TestWorkerAnswersAfterARestart: its event stays with it, and is done then.
func TestWorkerAnswersAfterARestart(t *testing.T) {
	a := newApp(t)
	c := a.config("deliver: { reports: { pull: true } }\n")
	s := launch(t, c)
	a.emit("1", "OrderPlaced", `1`)
	first := s.workerRequest("?lease=1h", "")
	s.stop()
	a.emit("1", "OrderPaid", `2`)
	s = launch(t, c)
	s.workerRequest("/ack", first.receipts())
	second := s.workerRequest("", "")
	require.Equal(t, "2", string(second.Events[0].Payload))
	s.workerRequest("/ack", second.receipts())
	require.NoError(t, s.node.WaitApplied(testkit.Limited(t), "reports", 2))
}

// TestWorkersKeepTheOrder: workers get the events of an aggregate in order, and no
// event is lost when a worker dies with its lease.
func TestWorkersKeepTheOrder(t *testing.T) {
	t.Parallel()
	a := newApp(t)
	s := launch(t, a.config("deliver: { reports: { pull: true } }\n"))
	for i := range 6 {
		a.emit(fmt.Sprint(i%2), "OrderChanged", fmt.Sprint(i))
	}
	dead := s.workerRequest("?lease=1s&wait=2m", "") // a worker that takes one and dies
	require.Equal(t, "0", string(dead.Events[0].Payload))
	seen := map[string][]string{}
	for n := 0; n < 6; {
		for _, e := range s.workerRequest("?max=10&wait=2m", "").Events {
			seen[e.AggregateID] = append(seen[e.AggregateID], string(e.Payload))
			s.workerRequest("/ack", `{"receipts":["`+e.Receipt+`"]}`)
			n++
		}
	}
	require.Equal(t, map[string][]string{"0": {"0", "2", "4"}, "1": {"1", "3", "5"}}, seen)
}

// TestCommandGetsEachEvent also checks that a webhook is signed with the secret
// that outlog generated.
func TestCommandGetsEachEvent(t *testing.T) {
	testkit.NeedsPrograms(t, "/bin/sh", "cat")
	a := newApp(t)
	require.NoError(t, os.WriteFile(filepath.Join(a.dir, "keep"), []byte("#!/bin/sh\ncat >> kept\n"), 0o700))
	signed := make(chan error, 1)
	c := a.config("deliver: { mail: { command: [./keep] } }\n")
	srv := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		secret, err := webhook.GeneratedSecret(c.Dir, "crm")
		if err == nil {
			var receiver *standardwebhooks.Webhook
			receiver, err = standardwebhooks.NewWebhook(secret.Reveal())
			if err == nil {
				body, _ := io.ReadAll(r.Body)
				err = receiver.Verify(body, r.Header)
			}
		}
		signed <- err
	}))
	defer srv.Close()
	s := launch(t, a.config("deliver: { mail: { command: [./keep] }, crm: { webhook: "+srv.URL+" } }\n"))
	a.emit("1", "OrderPlaced", `{"qty":1}`)
	a.emit("1", "OrderPaid", `{"qty":2}`)
	require.NoError(t, testkit.Receive(t, signed))
	require.NoError(t, testkit.Receive(t, signed))
	require.NoError(t, s.node.WaitApplied(testkit.Limited(t), "mail", 2))
	kept, err := os.ReadFile(filepath.Join(a.dir, "kept"))
	require.NoError(t, err)
	var want strings.Builder
	records, err := s.node.Log().Read(t.Context(), 0, outbox.Page{Rows: 10})
	require.NoError(t, err)
	for i := range records {
		line, err := json.Marshal(document.NewEvent(&records[i], true))
		require.NoError(t, err)
		want.WriteString(string(line) + "\n")
	}
	require.Equal(t, want.String(), string(kept))
}

// TestHealthReportsSourcesAndRemovedTargets: the node says what keeps events from coming in, and which names hold
// events although the configuration has no target for them.
func TestHealthReportsSourcesAndRemovedTargets(t *testing.T) {
	a, r := newApp(t), newReceiver(t)
	s := launch(t, a.config("deliver: { crm: { webhook: "+r.url+" } }\n"))
	a.emit("1", "OrderPlaced", "1")
	r.next(t, 1)
	require.Empty(t, reportedReasons(t.Context(), s.reportUnconfiguredTargets))
	require.NoError(t, s.reloadTo(a.config("deliver: { new: { webhook: "+r.url+" } }\n")))
	list := reportedReasons(t.Context(), s.reportUnconfiguredTargets)
	require.Len(t, list, 1)
	require.Equal(t, "consumer crm", list[0].Component)
	require.Contains(t, list[0].Advice, "`outlog targets remove crm`")
	require.False(t, list[0].NotReady)
	s.stop()

	missing := a.config("")
	missing.Databases, missing.Dir = []string{filepath.Join(a.dir, "later.db")}, filepath.Join(a.dir, "later")
	s = launch(t, missing)
	require.Eventually(t, func() bool {
		list := s.sourceReasons(t.Context())
		return len(list) == 1 && list[0].NotReady && strings.HasPrefix(list[0].Detail, "waiting for the application: ")
	}, testkit.Limit, 10*time.Millisecond)
}

// TestFolderOfTheApplicationIsNotMade: a path with a typing error ends the start, and leaves
// no folder that is closed to the application.
func TestFolderOfTheApplicationIsNotMade(t *testing.T) {
	a := newApp(t)
	c := a.config("deliver: { hook: { webhook: http://127.0.0.1:1 } }\n")
	c.Databases = []string{filepath.Join(a.dir, "missing", "app.db")}
	c.Dir = c.Databases[0] + ".outlog"
	_, err := Open(t.Context(), c, Options{Logger: slog.New(slog.DiscardHandler)})
	require.ErrorContains(t, err, "there is no folder "+filepath.Join(a.dir, "missing"))
	require.NoDirExists(t, filepath.Join(a.dir, "missing"))
}

// TestCheckAgreesWithTheStart about unusable files, and the refused start leaves no data
// directory.
func TestCheckAgreesWithTheStart(t *testing.T) {
	a := newApp(t)
	a.config("")
	a.exec(`ALTER TABLE outbox DROP COLUMN payload`)
	for _, name := range []string{"missing/app.db", FileName, "app.db"} {
		c, err := Load(settings.Input{Flags: map[string][]string{"db": {filepath.Join(a.dir, name)}}})
		require.NoError(t, err)
		report, err := check.Config(t.Context(), c.Config)
		require.NoError(t, err)
		require.False(t, report.OK, name)
		_, err = Open(t.Context(), c, Options{Logger: slog.New(slog.DiscardHandler)})
		require.EqualError(t, err, report.Sources[0].State)
		require.NoDirExists(t, c.Dir)
	}
}

// TestReadyWhileTheTableIsRebuilt: /readyz names the missing table, and recovers with the
// new one, whose row numbers start again.
func TestReadyWhileTheTableIsRebuilt(t *testing.T) {
	t.Parallel()
	a, r := newApp(t), newReceiver(t)
	s := launch(t, a.config("deliver: { crm: { webhook: "+r.url+" } }\n"))
	answers := func(status int, text string) {
		t.Helper()
		require.Eventually(t, func() bool {
			answer, err := http.Get(s.url() + "/readyz")
			if err != nil {
				return false
			}
			defer answer.Body.Close()
			body, err := io.ReadAll(answer.Body)
			return err == nil && answer.StatusCode == status && strings.Contains(string(body), text)
		}, testkit.Limit, 10*time.Millisecond)
	}
	a.emit("1", "OrderPlaced", "1")
	before := r.next(t, 1)
	var table string
	require.NoError(t, a.db.QueryRow(`SELECT sql FROM sqlite_schema WHERE name = 'outbox'`).Scan(&table))
	a.exec(`DROP TABLE outbox`)
	answers(http.StatusServiceUnavailable, "has no table outbox")
	a.exec(table)
	a.emit("2", "OrderPlaced", "2")
	require.NotEqual(t, before, r.next(t, 1))
	answers(http.StatusOK, `"ready":true,"reasons":[],"warnings":[`)
	answers(http.StatusOK, "it was emptied or rebuilt")
}

// TestAttemptsTakeThreeDays by default, give or take the random part of each delay.
func TestAttemptsTakeThreeDays(t *testing.T) {
	var total time.Duration
	for failed := 1; failed < deliver.DefaultAttempts; failed++ {
		total += retry.Backoff(deliver.DefaultBackoffMin, deliver.DefaultBackoffMax, failed)
	}
	require.InDelta(t, 72, total.Hours(), 9)
}

// TestLogHasNoPayloads, also of an invalid row, or when a failing target repeats them. Nor
// does it have the path of a webhook, which may be a secret.
func TestLogHasNoPayloads(t *testing.T) {
	testkit.NeedsPrograms(t, "sh", "cat")
	t.Parallel()
	echo := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		http.Error(w, string(body), http.StatusInternalServerError)
	}))
	defer echo.Close()
	a := newApp(t)
	s := launch(t, a.config("deliver:\n  crm: { webhook: "+echo.URL+"/hunter2, attempts: 1 }\n  mail: { command: [sh, -c, 'cat; exit 1'], attempts: 1 }\n"))
	a.emit("1", "OrderPlaced", `{hunter2`)
	a.emit("2", "OrderPlaced", `"hunter2"`)
	for _, failure := range []string{"a row is invalid", "500 Internal Server Error", "exit status 1"} {
		require.Eventually(t, func() bool { return strings.Contains(s.logged.String(), failure) }, testkit.Limit, 10*time.Millisecond, failure)
	}
	s.stop()
	require.NotContains(t, s.logged.String(), "hunter2")
}

// A row that is no event is reported as that, from its own time on: the file is still read.
func TestRefusedRowIsNamed(t *testing.T) {
	a, r := newApp(t), newReceiver(t)
	s := launch(t, a.config("deliver: { crm: { webhook: "+r.url+" } }\n"))
	before := time.Now().Truncate(time.Microsecond)
	says := func(detail string) node.Reason {
		t.Helper()
		var list []node.Reason
		require.Eventually(t, func() bool {
			list = s.sourceReasons(t.Context())
			return len(list) == 1 && list[0].Detail == detail
		}, testkit.Limit, 10*time.Millisecond)
		return list[0]
	}
	a.emit("1", "OrderPlaced", "{qty:4}")
	first := says("1 row cannot become an event")
	require.Equal(t, health.SymptomInvalidRows, first.Symptom)
	require.False(t, first.Since.Before(before))
	a.emit("1", "OrderPaid", "{}")
	a.emit("2", "OrderPlaced", "{}")
	r.next(t, 1)
	require.Equal(t, first.Since, says("1 row cannot become an event, and 1 later row of the same aggregate waits").Since)
}

// A target says that it waits for workers, and only while it does.
func TestTargetWithoutWorkers(t *testing.T) {
	a := newApp(t)
	s := launch(t, a.config("deliver: { reports: { pull: true } }\n"))
	waits := func() bool { return s.node.Status().Consumers[0].Engine.NoRoom }
	require.False(t, waits())
	a.emit("1", "OrderPlaced", "{}")
	require.Eventually(t, waits, testkit.Limit, 10*time.Millisecond)
	answer, err := http.Post(s.url()+"/pull/reports", "", nil)
	require.NoError(t, err)
	require.NoError(t, answer.Body.Close())
	require.Eventually(t, func() bool { return !waits() }, testkit.Limit, 10*time.Millisecond)
}
