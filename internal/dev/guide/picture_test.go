//go:build unix

package guide

import (
	"database/sql"
	"flag"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
)

var picture = flag.String("picture", "", "the absolute path to which TestPicture writes the manual's picture")

// TestPicture takes a screenshot of the console with chromium; `make picture` runs it. The service is real, and so
// is its trouble. Only the charts get an hour of invented history.
func TestPicture(t *testing.T) {
	if *picture == "" {
		testkit.RunsElsewhere(t, "`make picture` runs this test")
	}
	var expired atomic.Bool
	receiver := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		switch {
		case r.URL.Path == "/crm" && expired.Load():
			w.WriteHeader(http.StatusUnauthorized)
		case r.URL.Path == "/billing" && strings.Contains(string(body), `"aggregate_id":"1007"`):
			w.WriteHeader(http.StatusUnprocessableEntity)
		}
	}))
	defer receiver.Close()
	s, console := newShell(t, t.TempDir()), testkit.FreeAddress(t)
	require.NoError(t, os.WriteFile(filepath.Join(s.dir, "outlog.yaml"), fmt.Appendf(nil, `
database: app.db
http: %s
deliver:
  crm: { webhook: "%[2]s/crm" }
  billing: { webhook: "%[2]s/billing", attempts: 1 }
  shipping: { webhook: "%[2]s/shipping" }
`, console, receiver.URL), 0o600))
	must := func(line string) string {
		out, err := s.run(line)
		require.NoError(t, err, "%s: %s", line, out)
		return out
	}
	must("outlog init | sqlite3 app.db")
	await(t, "outlog should start", s.start("outlog run").String, func(got string) bool { return got != "" })
	for order := 1001; !strings.Contains(must("outlog targets"), "stalled"); order++ {
		expired.Store(order > 1010)
		must(fmt.Sprintf(`sqlite3 -cmd ".timeout 5000" app.db "INSERT INTO outbox (aggregate_type, aggregate_id, type, payload) VALUES ('order', %d, 'OrderPlaced', '{}')"`, order))
		time.Sleep(time.Second)
	}
	log, err := sql.Open("sqlite", filepath.Join(s.dir, "app.db.outlog", "outlog.db")+"?_pragma=busy_timeout(5000)")
	require.NoError(t, err)
	defer log.Close()
	_, err = log.Exec(`WITH RECURSIVE ago(n) AS (VALUES (1) UNION ALL SELECT n + 1 FROM ago WHERE n < 60)
		INSERT OR IGNORE INTO outlog_minutes (consumer, minute, delivered, failed) SELECT name, unixepoch() / 60 - n, 10 + n * n % 17, 0 FROM outlog_consumers, ago`)
	require.NoError(t, err)
	must("chromium --headless --no-sandbox --disable-gpu --disable-background-networking --hide-scrollbars --window-size=1100,605 --user-data-dir=profile --screenshot='" +
		*picture + "' http://" + console + "/status")
}
