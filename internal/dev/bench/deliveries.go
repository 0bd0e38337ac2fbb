package bench

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"io"
	"net/http"
	"sync/atomic"
	"time"

	"outlog/internal/base/platform"
)

// deliveryCase describes one backlog of the scenario deliveries.
type deliveryCase struct {
	name   string
	events int // how many deliveries are timed

	// rows is how many rows the application commits. If it exceeds events, the deliveries are timed
	// while the import is still running.
	rows       int
	aggregates int
	goal       float64 // for outlog's rate divided by a bare client's
}

// benchDeliveries measures the webhook throughput of `outlog run` for three backlogs. It
// compares each with a bare Go client that has the same number of requests in flight.
func (b *Bench) benchDeliveries(ctx context.Context) error {
	n := max(b.size.backlogEvents/5, 4)
	cases := []deliveryCase{
		{name: "many aggregates", events: n, rows: n, aggregates: aggregateCount, goal: 0.30},
		{name: "during an import", events: n, rows: 10 * n, aggregates: aggregateCount, goal: 0.22},
		{name: "one aggregate", events: n / 2, rows: n / 2, aggregates: 1, goal: 0.45},
	}

	for _, c := range cases {
		outlog := variant{c.name, "events/s", func(ctx context.Context, dir string) (sample, error) {
			return b.timeDeliveries(ctx, dir, c)
		}}
		bare := variant{"bare client, " + c.name, "requests/s", func(ctx context.Context, _ string) (sample, error) {
			return c.timeBareClient(ctx)
		}}

		results, err := b.compare(ctx, b.size.rounds, outlog, bare)
		if err != nil {
			return err
		}
		b.addFigures("deliveries",
			results.rates(outlog),
			results.rates(bare),
			results.cpu(outlog, "per event, "+c.name),
			results.ratio(outlog, bare).atLeast(c.goal),
		)
	}
	return nil
}

// timeBareClient times the same number of requests without outlog. Each body has the size of an
// event's document.
func (c deliveryCase) timeBareClient(ctx context.Context) (sample, error) {
	receiver, err := newReceiver(okHandler{})
	if err != nil {
		return sample{}, err
	}
	defer receiver.close()

	body := make([]byte, 300)
	return timed(func() (int, error) {
		concurrency := min(webhookConcurrency, c.aggregates)
		return c.events, runConcurrently(concurrency, c.events, func(int) error { return receiver.post(ctx, body) })
	})
}

// stopwatch is a webhook handler that measures the elapsed time, and the processor time of the
// process pid, from the first request to the nth.
type stopwatch struct {
	n        int64
	pid      atomic.Int64
	requests atomic.Int64
	readings chan cpuReading // It must have a capacity of 2.
}

// cpuReading is the processor time that a process had used at a point in time.
type cpuReading struct {
	at  time.Time
	cpu time.Duration
}

func (w *stopwatch) ServeHTTP(_ http.ResponseWriter, r *http.Request) {
	_, _ = io.Copy(io.Discard, r.Body)
	if i := w.requests.Add(1); i == 1 || i == w.n {
		f, _ := platform.FootprintOf(int(w.pid.Load()))
		w.readings <- cpuReading{time.Now(), f.CPU}
	}
}

// wait blocks until the last request has arrived, and returns the time since the first. That time
// covers one request fewer than were received.
func (w *stopwatch) wait(ctx context.Context) (sample, error) {
	var readings [2]cpuReading
	for i := range readings {
		select {
		case readings[i] = <-w.readings:
		case <-ctx.Done():
			return sample{}, ctx.Err()
		}
	}

	// The handlers run concurrently, so the two readings may arrive in either order.
	return sample{
		n:       int(w.n) - 1,
		elapsed: readings[1].at.Sub(readings[0].at).Abs(),
		cpu:     (readings[1].cpu - readings[0].cpu).Abs(),
	}, nil
}

// timeDeliveries starts `outlog run`, gives it a backlog, and times its requests.
func (b *Bench) timeDeliveries(ctx context.Context, dir string, c deliveryCase) (s sample, err error) {
	watch := &stopwatch{n: int64(c.events), readings: make(chan cpuReading, 2)}
	receiver, err := newReceiver(watch)
	if err != nil {
		return s, err
	}
	defer receiver.close()

	app, err := newApplication(ctx, dir, receiver.url)
	if err != nil {
		return s, err
	}
	defer app.db.Close()

	process, err := b.opts.StartRun(ctx, dir)
	if err != nil {
		return s, err
	}
	watch.pid.Store(int64(process.PID()))

	commit := func() error {
		_, err := app.db.ExecContext(ctx, `
			WITH RECURSIVE seq (n) AS (SELECT 0 UNION ALL SELECT n + 1 FROM seq WHERE n + 1 < ?1)
			INSERT INTO outbox (aggregate_type, aggregate_id, type, payload)
			SELECT 'order', n % ?2, 'OrderPlaced', json_object('seq', n) FROM seq`, c.rows, c.aggregates)
		return err
	}

	log, err := openLog(dir)
	if err != nil {
		return s, errors.Join(err, process.Stop(ctx))
	}
	defer func() { err = errors.Join(err, process.Stop(ctx), log.Close()) }()

	// A case with surplus rows is timed during the import. The others import everything first.
	if c.rows > c.events {
		err = commit()
	} else {
		err = importPaused(ctx, log, c.rows, commit)
	}
	if err != nil {
		return s, err
	}
	return watch.wait(ctx)
}

// importPaused builds a backlog of n imported events, so that their delivery can be timed alone. It
// pauses the target, calls commit to insert the rows, and resumes the target after the import.
func importPaused(ctx context.Context, log *sql.DB, n int, commit func() error) error {
	// Wait until the target is registered.
	if err := awaitQuery(ctx, log, `SELECT count(*) FROM outlog_consumers`); err != nil {
		return err
	}
	if _, err := log.ExecContext(ctx, `UPDATE outlog_consumers SET paused = 1`); err != nil {
		return err
	}

	if err := commit(); err != nil {
		return err
	}
	if err := awaitQuery(ctx, log, fmt.Sprint(`SELECT max(position) >= `, n, ` FROM outbox`)); err != nil {
		return err
	}

	_, err := log.ExecContext(ctx, `UPDATE outlog_consumers SET paused = 0`)
	return err
}
