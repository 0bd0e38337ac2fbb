package bench

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"
	"github.com/oklog/ulid/v2"

	"outlog/internal/base/retry"
	"outlog/internal/deliver"
	"outlog/internal/deliver/kind"
	"outlog/internal/deliver/webhook"
	"outlog/internal/run/appfile"
	"outlog/node"
	"outlog/outbox"
)

// eventsPerSecond is the application's commit rate while the latency of `outlog run` is measured.
const eventsPerSecond = 200

// benchRun measures `outlog run`: the latency from an application's commit to the webhook, the
// cost while idle, and the throughput from a backlog.
func (b *Bench) benchRun(ctx context.Context) error {
	var latency *hdrhistogram.Histogram
	var idle idleCost
	_, err := b.runOnce(ctx, variant{run: func(ctx context.Context, dir string) (s sample, err error) {
		latency, err = b.webhookLatency(ctx, dir, func(process Process) (err error) {
			if b.size.idleTime == 0 {
				return nil
			}
			logPath := node.DatabasePath(filepath.Join(dir, "app.db.outlog"))
			idle, err = watchIdle(ctx, process.PID(), logPath, b.size.idleTime)
			return err
		})
		return s, err
	}})
	if err != nil {
		return err
	}

	const p50GoalMS, p99GoalMS, cpuGoalPercent = 5, 25, 0.5
	b.addFigures("run", percentiles("committed to webhook", latency, p50GoalMS, p99GoalMS, noGoal)...)
	b.addFigures("run", idle.figures("idle: ", cpuGoalPercent)...)
	return b.webhookBacklog(ctx)
}

// application is a program that only shares a file with outlog.
type application struct {
	db *sql.DB
}

// newApplication returns an application with an outbox table.
func newApplication(ctx context.Context, dir, webhook string) (*application, error) {
	table, err := appfile.Definition("sql")
	if err != nil {
		return nil, err
	}
	return openApplication(ctx, dir, webhook, "", 5*time.Second, table)
}

// openApplication creates an application's file from schema. It also writes an outlog.yaml with
// one webhook, followed by settings.
func openApplication(
	ctx context.Context, dir, webhook, settings string, busyTimeout time.Duration, schema string,
) (*application, error) {
	config := fmt.Sprintf("database: app.db\ndeliver: { crm: { webhook: %q, concurrency: %d } }\n",
		webhook, webhookConcurrency)
	if err := writeSettings(dir, config+settings); err != nil {
		return nil, err
	}
	return openFile(ctx, filepath.Join(dir, "app.db"), busyTimeout, schema)
}

func writeSettings(dir, settings string) error {
	return os.WriteFile(filepath.Join(dir, "outlog.yaml"), []byte("http: 127.0.0.1:0\n"+settings), 0o600)
}

// openFile opens an application's file, and runs schema in it.
func openFile(ctx context.Context, path string, busyTimeout time.Duration, schema string) (*application, error) {
	const dsn = "file:%s?_txlock=immediate" +
		"&_pragma=journal_mode(wal)&_pragma=busy_timeout(%d)&_pragma=synchronous(normal)"
	db, err := sql.Open("sqlite", fmt.Sprintf(dsn, path, busyTimeout.Milliseconds()))
	if err != nil {
		return nil, err
	}

	if _, err := db.ExecContext(ctx, schema); err != nil {
		return nil, errors.Join(err, db.Close())
	}
	return &application{db}, nil
}

// openLog opens the log of the `outlog run` that was started in dir.
func openLog(dir string) (*sql.DB, error) {
	path := node.DatabasePath(filepath.Join(dir, "app.db.outlog"))
	return sql.Open("sqlite", "file:"+path+"?_pragma=busy_timeout(60000)")
}

// awaitQuery repeats a query until its result is true.
func awaitQuery(ctx context.Context, log *sql.DB, query string) error {
	for {
		var done sql.NullBool
		if err := log.QueryRowContext(ctx, query).Scan(&done); err != nil {
			return err
		}
		if done.Bool {
			return nil
		}
		retry.Sleep(ctx, 20*time.Millisecond)
	}
}

// commit inserts the events with the sequence numbers [from, to) in one transaction.
func (a *application) commit(ctx context.Context, from, to int) error {
	tx, err := a.db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback()

	for n := from; n < to; n++ {
		_, err := tx.ExecContext(ctx, `
			INSERT INTO outbox (aggregate_type, aggregate_id, type, payload)
			VALUES ('order', ?, 'OrderPlaced', ?)`, n%aggregateCount, fmt.Sprintf(`{"seq":%d}`, n))
		if err != nil {
			return err
		}
	}
	return tx.Commit()
}

// arrivalRecorder is a webhook handler that records when each event first arrives.
type arrivalRecorder struct {
	mu        sync.Mutex
	arrivedAt []time.Time // by sequence number
	remaining int
	done      chan struct{} // closed when all events have arrived
}

func newArrivalRecorder(n int) *arrivalRecorder {
	return &arrivalRecorder{arrivedAt: make([]time.Time, n), remaining: n, done: make(chan struct{})}
}

// ServeHTTP records an event's first arrival, and closes a.done when all events have arrived.
func (a *arrivalRecorder) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var e struct {
		Payload struct{ Seq int }
	}
	if json.NewDecoder(r.Body).Decode(&e) != nil || e.Payload.Seq >= len(a.arrivedAt) {
		w.WriteHeader(http.StatusBadRequest)
		return
	}

	a.mu.Lock()
	defer a.mu.Unlock()
	if a.arrivedAt[e.Payload.Seq].IsZero() {
		a.arrivedAt[e.Payload.Seq] = time.Now()
		a.remaining--
		if a.remaining == 0 {
			close(a.done)
		}
	}
}

func (a *arrivalRecorder) wait(ctx context.Context) error {
	select {
	case <-a.done:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// webhookLatency commits events at a steady rate, and returns the latencies from commit to
// webhook. It calls beforeStop when all events have arrived, while outlog is still running.
func (b *Bench) webhookLatency(
	ctx context.Context, dir string, beforeStop func(Process) error,
) (histogram *hdrhistogram.Histogram, err error) {
	n := int(b.size.latencyTime/time.Second) * eventsPerSecond
	arrivals := newArrivalRecorder(n)
	receiver, err := newReceiver(arrivals)
	if err != nil {
		return nil, err
	}
	defer receiver.close()

	app, err := newApplication(ctx, dir, receiver.url)
	if err != nil {
		return nil, err
	}
	defer app.db.Close()

	process, err := b.opts.StartRun(ctx, dir)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, process.Stop(ctx)) }()

	committed := make([]time.Time, n)
	start := time.Now()
	for i := range n {
		time.Sleep(time.Until(start.Add(time.Duration(i) * time.Second / eventsPerSecond)))
		if err := app.commit(ctx, i, i+1); err != nil {
			return nil, err
		}
		committed[i] = time.Now()
	}
	if err := arrivals.wait(ctx); err != nil {
		return nil, err
	}

	histogram = newLatencyHistogram()
	for i := range n {
		_ = histogram.RecordValue(max(1, arrivals.arrivedAt[i].Sub(committed[i]).Microseconds()))
	}
	return histogram, beforeStop(process)
}

// webhookBacklog measures how fast outlog starts and delivers a backlog, compared with sending
// the same requests directly.
func (b *Bench) webhookBacklog(ctx context.Context) error {
	n := max(b.size.backlogEvents/5, 1)
	outlog := variant{"outlog run from a backlog", "events/s", func(ctx context.Context, dir string) (s sample, err error) {
		arrivals := newArrivalRecorder(n)
		receiver, err := newReceiver(arrivals)
		if err != nil {
			return s, err
		}
		defer receiver.close()

		app, err := newApplication(ctx, dir, receiver.url)
		if err != nil {
			return s, err
		}
		if err := errors.Join(app.commit(ctx, 0, n), app.db.Close()); err != nil {
			return s, err
		}

		var process Process
		s, err = timed(func() (int, error) {
			if process, err = b.opts.StartRun(ctx, dir); err != nil {
				return 0, err
			}
			return n, arrivals.wait(ctx)
		})
		if process != nil {
			err = errors.Join(err, process.Stop(ctx))
		}
		return s, err
	}}
	posts := directWebhookVariant(n)

	results, err := b.compare(ctx, b.size.rounds, outlog, posts)
	if err != nil {
		return err
	}
	b.addFigures("run",
		results.rates(outlog),
		results.rates(posts),
		results.ratio(outlog, posts).atLeast(0.2),
	)
	return nil
}

// directWebhookVariant returns a variant that sends n requests with outlog's webhook client, but
// without a log or a dispatcher.
func directWebhookVariant(n int) variant {
	return variant{"the same requests without outlog", "requests/s", func(ctx context.Context, _ string) (s sample, err error) {
		receiver, err := newReceiver(newArrivalRecorder(n))
		if err != nil {
			return s, err
		}
		defer receiver.close()

		config := &webhook.Webhook{URL: receiver.url, Secrets: []string{webhook.NewSecret().Reveal()}}
		hook, err := config.Open(kind.Env{})
		if err != nil {
			return s, err
		}
		defer hook.Close()

		return timed(func() (int, error) {
			return n, runConcurrently(webhookConcurrency, n, func(i int) error {
				e, err := deliver.NewEvent(outbox.Record{
					EventID:          ulid.Make().String(),
					Position:         int64(i),
					AggregateType:    "order",
					AggregateID:      fmt.Sprint(i % aggregateCount),
					AggregateVersion: 1,
					Type:             "OrderPlaced",
					SchemaVersion:    1,
					ContentType:      "application/json",
					CreatedAt:        time.Now(),
					RawHeaders:       "{}",
					Payload:          fmt.Appendf(nil, `{"seq":%d}`, i-1),
				})
				if err != nil {
					return err
				}
				return hook.Send(ctx, e).Err()
			})
		})
	}}
}
