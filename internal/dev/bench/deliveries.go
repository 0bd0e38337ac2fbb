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
type delivery struct {
	name   string
	events int // how many deliveries are timed

	// rows is how many rows the application commits. If it exceeds events, the deliveries are timed
	// while the import is still running.
	rows       int
	aggregates int
	aim        float64 // for outlog's rate divided by a bare client's
}

// benchDeliveries measures the webhook throughput of `outlog run` for three backlogs. It
// compares each with a bare Go client that has the same number of requests in flight.
func (b *Bench) deliveries(ctx context.Context) error {
	n := max(b.size.log/5, 4)
	cases := []delivery{
		{name: "many aggregates", events: n, rows: n, aggregates: aggregates, aim: 0.30},
		{name: "during an import", events: n, rows: 10 * n, aggregates: aggregates, aim: 0.22},
		{name: "one aggregate", events: n / 2, rows: n / 2, aggregates: 1, aim: 0.45},
	}

	for _, d := range cases {
		outlog := side{d.name, "events/s", func(ctx context.Context, dir string) (sample, error) {
			return b.deliver(ctx, dir, d)
		}}
		bare := side{"bare client, " + d.name, "requests/s", func(ctx context.Context, _ string) (sample, error) {
			return d.bare(ctx)
		}}

		all, err := b.compare(ctx, b.size.rounds, outlog, bare)
		if err != nil {
			return err
		}
		b.found("deliveries",
			all.rates(outlog),
			all.rates(bare),
			all.cpu(outlog, "per event, "+d.name),
			all.ratio(outlog, bare).atLeast(d.aim),
		)
	}
	return nil
}

// timeBareClient times the same number of requests without outlog. Each body has the size of an
// event's document.
func (d delivery) bare(ctx context.Context) (sample, error) {
	t, err := newTarget(accept{})
	if err != nil {
		return sample{}, err
	}
	defer t.close()

	body := make([]byte, 300)
	return timed(func() (int, error) {
		return d.events, each(min(webhooks, d.aggregates), d.events, func(int) error { return t.post(ctx, body) })
	})
}

// stopwatch is a webhook handler that measures the elapsed time, and the processor time of the
// process pid, from the first request to the nth.
type stopwatch struct {
	n        int64
	pid      atomic.Int64
	requests atomic.Int64
	marks    chan mark // It must have a capacity of 2.
}

// cpuReading is the processor time that a process had used at a point in time.
type mark struct {
	at  time.Time
	cpu time.Duration
}

func (w *stopwatch) ServeHTTP(_ http.ResponseWriter, r *http.Request) {
	_, _ = io.Copy(io.Discard, r.Body)
	if i := w.requests.Add(1); i == 1 || i == w.n {
		f, _ := platform.FootprintOf(int(w.pid.Load()))
		w.marks <- mark{time.Now(), f.CPU}
	}
}

// wait blocks until the nth request has arrived, and returns the measurement.
func (w *stopwatch) wait(ctx context.Context) (sample, error) {
	var marks [2]mark
	for i := range marks {
		select {
		case marks[i] = <-w.marks:
		case <-ctx.Done():
			return sample{}, ctx.Err()
		}
	}

	// The handlers run concurrently, so the two readings may arrive in either order.
	return sample{
		n:    int(w.n) - 1,
		took: marks[1].at.Sub(marks[0].at).Abs(),
		cpu:  (marks[1].cpu - marks[0].cpu).Abs(),
	}, nil
}

// deliver starts `outlog run`, gives it a backlog, and times its requests.
func (b *Bench) deliver(ctx context.Context, dir string, d delivery) (s sample, err error) {
	w := &stopwatch{n: int64(d.events), marks: make(chan mark, 2)}
	t, err := newTarget(w)
	if err != nil {
		return s, err
	}
	defer t.close()

	app, err := newApplication(ctx, dir, t.url)
	if err != nil {
		return s, err
	}
	defer app.db.Close()

	p, err := b.opts.Beside(ctx, dir)
	if err != nil {
		return s, err
	}
	w.pid.Store(int64(p.PID()))

	commit := func() error {
		_, err := app.db.ExecContext(ctx, `
			WITH RECURSIVE seq (n) AS (SELECT 0 UNION ALL SELECT n + 1 FROM seq WHERE n + 1 < ?1)
			INSERT INTO outbox (aggregate_type, aggregate_id, type, payload)
			SELECT 'order', n % ?2, 'OrderPlaced', json_object('seq', n) FROM seq`, d.rows, d.aggregates)
		return err
	}

	log, err := openLog(dir)
	if err != nil {
		return s, errors.Join(err, p.Stop(ctx))
	}
	defer func() { err = errors.Join(err, p.Stop(ctx), log.Close()) }()

	if d.rows > d.events {
		err = commit()
	} else {
		err = importPaused(ctx, log, d.rows, commit)
	}
	if err != nil {
		return s, err
	}
	return w.wait(ctx)
}

// importPaused pauses the target, calls commit, and resumes the target when the log has n events.
func importPaused(ctx context.Context, log *sql.DB, n int, commit func() error) error {
	if err := reaches(ctx, log, `SELECT count(*) FROM outlog_consumers`); err != nil {
		return err
	}
	if _, err := log.ExecContext(ctx, `UPDATE outlog_consumers SET paused = 1`); err != nil {
		return err
	}

	if err := commit(); err != nil {
		return err
	}
	if err := reaches(ctx, log, fmt.Sprint(`SELECT max(position) >= `, n, ` FROM outbox`)); err != nil {
		return err
	}

	_, err := log.ExecContext(ctx, `UPDATE outlog_consumers SET paused = 0`)
	return err
}
