package browser

import (
	"context"
	"database/sql"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// service is `outlog run` with one webhook, whose retries are an hour apart.
type service struct {
	*operatorSession
	dir        string
	app        *sql.DB
	lastBody   atomic.Value // of the last request, as a string
	responding sync.Mutex   // held to delay the receiver's responses
	status     atomic.Int64 // of the receiver's responses
	accepted   atomic.Int64
	stop       func()
}

// binary builds outlog, unless OUTLOG_TEST_BINARY names it.
func binary(t *testing.T) string {
	if path := os.Getenv("OUTLOG_TEST_BINARY"); path != "" {
		return path
	}
	path := filepath.Join(t.TempDir(), "outlog")
	build := exec.Command("go", "build", "-ldflags=-s -w", "-o", path, ".")
	build.Dir = "../../.."
	out, err := build.CombinedOutput()
	require.NoError(t, err, "%s", out)
	return path
}

func newService(t *testing.T, tab context.Context) *service { return newServiceWith(t, tab, "") }

// newServiceWith adds lines to outlog.yaml.
func newServiceWith(t *testing.T, tab context.Context, settings string) *service {
	dir := t.TempDir()
	s := &service{dir: dir}
	s.status.Store(http.StatusOK)
	receiver := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		s.responding.Lock()
		defer s.responding.Unlock()

		body, _ := io.ReadAll(r.Body)
		s.lastBody.Store(string(body))
		status := int(s.status.Load())
		if status == http.StatusOK {
			s.accepted.Add(1)
		}
		w.WriteHeader(status)
		_, _ = w.Write([]byte(hostile))
	}))
	t.Cleanup(receiver.Close)
	var err error
	s.app, err = sql.Open("sqlite", filepath.Join(dir, "app.db")+"?_pragma=journal_mode(wal)&_pragma=busy_timeout(30000)")
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, s.app.Close()) })
	s.exec(t, `CREATE TABLE outbox (id INTEGER PRIMARY KEY AUTOINCREMENT, event_id TEXT NOT NULL DEFAULT (lower(hex(randomblob(16)))),
		aggregate_type TEXT NOT NULL, aggregate_id TEXT NOT NULL, type TEXT NOT NULL, payload TEXT NOT NULL, created_at TEXT DEFAULT CURRENT_TIMESTAMP)`)
	file := filepath.Join(dir, "outlog.yaml")
	require.NoError(t, os.WriteFile(file, fmt.Appendf(nil, "database: app.db\nhttp: 127.0.0.1:0\ndeliver:\n  crm: { webhook: '%s', backoff: 1h }\n%s", receiver.URL, settings), 0o600))
	cmd := exec.Command(binary(t), "run", "--file", file)
	out, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	s.stop = sync.OnceFunc(func() {
		require.NoError(t, cmd.Process.Kill())
		require.Error(t, cmd.Wait())
	})
	t.Cleanup(s.stop)
	var ready struct{ HTTP string }
	require.NoError(t, json.NewDecoder(out).Decode(&ready))
	token, err := os.ReadFile(filepath.Join(dir, "app.db.outlog", "outlog.db.token"))
	require.NoError(t, err)
	loginLink := "http://" + ready.HTTP + "/status/?token=" + strings.TrimSpace(string(token))
	_, err = chromedp.Run(tab, chromedp.Navigate(loginLink))
	require.NoError(t, err)
	s.operatorSession = &operatorSession{&shop{url: "http://" + ready.HTTP + "/status"}, tab, mouse}
	return s
}

func (s *service) exec(t *testing.T, statement string, args ...any) {
	t.Helper()
	_, err := s.app.Exec(statement, args...)
	require.NoError(t, err)
}

func (s *service) insert(t *testing.T, order, payload string) {
	t.Helper()
	s.exec(t, `INSERT INTO outbox (aggregate_type, aggregate_id, type, payload) VALUES ('order', ?, 'Placed', ?)`, order, payload)
}

// openWith reloads a page until it has a number of elements.
func (s *service) openWith(t *testing.T, path string, n int, at string) {
	t.Helper()
	for began := time.Now(); time.Since(began) < stepTimeout; time.Sleep(100 * time.Millisecond) {
		s.open(t, path)
		if resultOf(t, s.tab, chromedp.Evaluate[int]("document.evaluate(`count("+at+")`, document, null, 1).numberValue")) == n {
			require.NotRegexp(t, "(?i)relay|stream|cursor|consumer|position", resultOf(t, s.tab, chromedp.Evaluate[string](`document.body.innerText`)))
			return
		}
	}
	t.Fatalf("%s never has %d of %s: %s", path, n, at, resultOf(t, s.tab, chromedp.Evaluate[string](`document.body.innerText`)))
}

func (s *service) awaitAccepted(t *testing.T, n int64) {
	t.Helper()
	require.Eventually(t, func() bool { return s.accepted.Load() == n }, stepTimeout, 10*time.Millisecond)
}

// TestTargetButtons presses each button of `outlog run` on a phone, and checks what the receiver gets.
func TestTargetButtons(t *testing.T) {
	s := newService(t, openTab(t, startBrowser(t), 390, false))
	const failing, delivered, rows = "/target/crm?state=failing", "/target/crm?state=delivered", `//td//button[.="Retry now"]`
	fail := func(orders ...string) {
		s.status.Store(http.StatusInternalServerError)
		for _, order := range orders {
			s.insert(t, order, "{}")
		}
		s.openWith(t, failing, len(orders), `//td[@data-is="next attempt"]/time`)
	}

	fail("1", "2", "3")
	require.Contains(t, s.pressForResult(t, button("Send test")), "The test event failed: answered 500")
	s.open(t, failing)
	s.pressAndConfirm(t, inList("Give up…"), "Give up", "reason", "test order")
	s.status.Store(http.StatusOK)
	s.openWith(t, failing, 2, rows)
	require.Equal(t, "Retrying 1 event now.", s.pressForResult(t, inList("Retry now")))
	s.awaitAccepted(t, 1)
	s.openWith(t, failing, 1, rows)
	s.pressForResult(t, button("Retry now"))
	s.awaitAccepted(t, 2)

	fail("4")
	s.status.Store(http.StatusOK)
	s.openWith(t, "", 1, `//button[.="Retry now"]`)
	s.pressForResult(t, button("Retry now"))
	s.awaitAccepted(t, 3)

	s.openWith(t, delivered, 3, `//td//button[.="Resend…"]`)
	s.pressAndConfirm(t, inList("Resend…"), "Resend")
	s.awaitAccepted(t, 4)
	s.openWith(t, "/find?q=order/1", 1, `//h2[.="Payload"]`)
	s.openWith(t, delivered, 3, `//td//button[.="Resend…"]`) // The resent event is back, and is listed once.
	s.input(t, s.tab, field("since"), "1h")
	s.pressAndConfirm(t, button("Resend a period…"), "Resend a period")
	s.awaitAccepted(t, 7)
	s.open(t, delivered)
	require.Contains(t, s.pressForResult(t, button("Send test")), "The test event was delivered")
	s.awaitAccepted(t, 8)

	s.open(t, delivered)
	s.pressAndConfirm(t, button("Pause…"), "Pause")
	s.insert(t, "5", "{}")
	s.open(t, "")
	s.pressForResult(t, button("Resume"))
	s.awaitAccepted(t, 9)

	for _, order := range []string{"6", "7", "8", "9"} {
		s.insert(t, order, "{"+hostile)
	}
	s.openWith(t, "", 1, `//a[.="Show invalid rows"]`)
	s.openWith(t, "/rows", 4, `//button[.="Retry now"]`)
	s.exec(t, `UPDATE outbox SET payload = '{}' WHERE aggregate_id = '6'`)
	s.pressForResult(t, button("Retry now"))
	s.awaitAccepted(t, 10)
	s.openWith(t, "/rows", 3, `//button[.="Retry now"]`)
	s.pressAndConfirm(t, button("Give up…"), "Give up", "reason", "test order")
	s.openWith(t, "/rows", 2, `//button[.="Retry now"]`)
	s.pressAndConfirm(t, button("Give up all…"), "Give up", "reason", "two test orders")
	s.openWith(t, "/history", 1, `//td[contains(., "two test orders")]`)
	s.openWith(t, "", 0, `//a[.="Show invalid rows"]`)
}

// TestOpenPageFollowsTheNode: an open page shows a new event, and says so when the node is gone.
func TestOpenPageFollowsTheNode(t *testing.T) {
	s := newService(t, openTab(t, startBrowser(t), 390, true))
	s.open(t, "")
	s.insert(t, "1", "{}")
	do(t, s.tab, chromedp.Query(`//td//*[.="crm: delivered"]`, chromedp.NodeVisible))
	require.True(t, resultOf(t, s.tab, chromedp.Evaluate[bool](`document.getElementById("stale").hidden`)))
	s.stop()
	do(t, s.tab, chromedp.Query(`//*[@role="alert"][contains(., "outlog is not responding")]`, chromedp.NodeVisible))
	require.Contains(t, resultOf(t, s.tab, chromedp.Evaluate[string](`document.title`)), "Out of date")
}

// TestTextsAreNotCutOff: a list shows the end of a usual error, and each field its whole placeholder.
func TestTextsAreNotCutOff(t *testing.T) {
	const cutOff = `[...document.querySelectorAll(".clip")].filter(e => {
		e.textContent = "no connection: dial tcp 192.168.100.100:22202: connect: connection refused"
		return e.scrollWidth > e.clientWidth || e.scrollHeight > e.clientHeight
	}).map(e => e.textContent).concat([...document.querySelectorAll("input[placeholder]")].filter(e => {
		e.value = e.placeholder
		return e.scrollWidth > e.clientWidth
	}).map(e => e.placeholder)).join("; ")`
	chromium := startBrowser(t)
	s := newService(t, openTab(t, chromium, 390, false))
	s.status.Store(http.StatusInternalServerError)
	s.insert(t, "1", "{}")
	s.openWith(t, "/deliveries", 1, `//code[contains(@class, "clip")]`)
	for _, width := range []int64{390, 1280} {
		tab := openTab(t, chromium, width, false)
		for _, path := range []string{"/deliveries", "/target/crm?state=failing", "/find"} {
			do(t, tab, chromedp.Navigate(s.url+path))
			assert.Empty(t, resultOf(t, tab, chromedp.Evaluate[string](cutOff)), "%s at %d pixels", path, width)
		}
	}
}
