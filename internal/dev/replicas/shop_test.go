//go:build unix

package replicas

import (
	"bytes"
	"context"
	"crypto/rand"
	"database/sql"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
)

// shop is an application next to `outlog run`, with held deliveries.
type shop struct {
	*machine
	db      *sql.DB
	address string // of outlog's HTTP server
}

// newShop creates the application's file, unless the machine has restored it.
func newShop(t *testing.T, m *machine) *shop {
	_, err := os.Stat(m.path(appFile))
	isNew := err != nil
	s := &shop{machine: m, db: openDatabase(t, m.path(appFile)), address: testkit.FreeAddress(t)}
	if !isNew {
		return s
	}

	_, err = s.db.Exec(m.mustRun(t, outlogProgram, "init", "--headers") + `;
		CREATE TABLE orders (id TEXT PRIMARY KEY);
		CREATE TABLE stock (id TEXT PRIMARY KEY, quantity INTEGER);
		CREATE TABLE work (receiver TEXT, order_id TEXT, PRIMARY KEY (receiver, order_id));
		CREATE TRIGGER placed AFTER INSERT ON orders BEGIN
			INSERT INTO outbox (aggregate_type, aggregate_id, type, payload) VALUES ('order', new.id, 'OrderPlaced', '{}');
		END`)
	require.NoError(t, err)
	return s
}

func (s *shop) writeSettings(t *testing.T, more string) {
	s.write(t, "outlog.yaml", fmt.Sprintf("database: app.db\nhttp: %s\nreplica: %q\n%s", s.address, s.bucket.url(""), more))
}

// startOutlog starts the service with further settings and arguments, and waits until it answers.
func (s *shop) startOutlog(t *testing.T, settings string, args ...string) *process {
	t.Helper()
	s.writeSettings(t, settings)

	p := startProcess(t, s.dir, append([]string{outlogProgram, "run"}, args...)...)
	eventually(t, "outlog answers", func() bool {
		require.False(t, p.hasExited())
		_, _, err := s.request(t.Context(), "GET", "/healthz", nil)
		return err == nil
	})
	return p
}

func (s *shop) placeOrder() (id string, err error) {
	id = rand.Text()
	_, err = s.db.Exec(`INSERT INTO orders VALUES (?)`, id)
	return id, err
}

// recordingTarget returns the settings of a target that records each order as a way of its own.
func recordingTarget(t *testing.T, seen *ledger) string {
	return "deliver: { crm: { webhook: " + startWebhook(t, func(e event) error {
		seen.record(e.AggregateID, e)
		return nil
	}) + " } }"
}

// deliverOrder places an order, and waits until recordingTarget has it.
func (s *shop) deliverOrder(t *testing.T, seen *ledger) (id string) {
	t.Helper()
	id, err := s.placeOrder()
	require.NoError(t, err)
	seen.awaitMore(t, 0, id)
	return id
}

// recordWork is what a receiver does for an order. It commits before it answers.
func (s *shop) recordWork(receiver string, e event) error {
	_, err := s.db.Exec(`INSERT OR IGNORE INTO work VALUES (?, ?)`, receiver, e.AggregateID)
	return err
}

// postEvent appends an event that has no row in the application's file.
func (s *shop) postEvent(ctx context.Context, subject string) error {
	status, body, err := s.request(ctx, "POST", "/events",
		map[string]string{"specversion": "1.0", "id": rand.Text(), "source": "/page", "subject": subject, "type": "Viewed"})
	if err == nil && status != http.StatusOK {
		return fmt.Errorf("status %d: %s", status, body)
	}
	return err
}

func (s *shop) request(ctx context.Context, method, path string, input any) (status int, body []byte, err error) {
	text, _ := json.Marshal(input)
	request, err := http.NewRequestWithContext(ctx, method, s.url()+path, bytes.NewReader(text))
	if err != nil {
		return 0, nil, err
	}
	request.Header.Set("Content-Type", "application/json")
	if path == "/events" {
		request.Header.Set("Content-Type", "application/cloudevents+json")
	}

	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return 0, nil, err
	}
	defer response.Body.Close()
	body, err = io.ReadAll(response.Body)
	return response.StatusCode, body, err
}

// event is the part of an event's document that the tests need.
type event struct {
	ID          string `json:"event_id"`
	Position    int64  `json:"position"`
	AggregateID string `json:"aggregate_id"`
	Receipt     string `json:"receipt"`
}

// startWebhook returns the URL of a receiver that passes each event to handle.
func startWebhook(t *testing.T, handle func(event) error) string {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var e event
		if json.NewDecoder(r.Body).Decode(&e) != nil || handle(e) != nil {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	}))
	t.Cleanup(server.Close)
	return server.URL
}

// clients are goroutines that use a machine until it dies.
type clients struct {
	ctx     context.Context
	cancel  context.CancelFunc
	running sync.WaitGroup
}

func newClients(t *testing.T) *clients {
	c := &clients{}
	c.ctx, c.cancel = context.WithCancel(t.Context())
	t.Cleanup(c.stop)
	return c
}

// repeat calls step again and again, with a pause. Errors are expected, because the machine may be dead.
func (c *clients) repeat(pause time.Duration, step func(context.Context) error) {
	c.running.Go(func() {
		for c.ctx.Err() == nil {
			_ = step(c.ctx)
			time.Sleep(pause)
		}
	})
}

func (c *clients) stop() {
	c.cancel()
	c.running.Wait()
}

// url returns the service's address, with its generated token as password.
func (s *shop) url() string {
	token, _ := os.ReadFile(filepath.Join(s.dir, "app.db.outlog", "outlog.db.token")) // It is missing until the first start.
	return "http://:" + strings.TrimSpace(string(token)) + "@" + s.address
}
