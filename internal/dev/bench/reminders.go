package bench

import (
	"context"
	"errors"
	"path/filepath"
	"time"

	"outlog/internal/base/platform"
	"outlog/internal/base/retry"
	"outlog/node"
)

// benchReminders measures `outlog run` with many pending reminders: while it is idle, and when all are due at once.
func (b *Bench) benchReminders(ctx context.Context) error {
	_, err := b.runOnce(ctx, variant{run: func(ctx context.Context, dir string) (s sample, err error) {
		return s, b.measureReminders(ctx, dir, min(b.size.pendingEvents, maxReminders))
	}})
	return err
}

const (
	maxReminders = 100_000

	// eventsNextToReminders are committed one after the other, while the reminders fire.
	eventsNextToReminders = 20
)

// measureReminders uses the sequence numbers up to eventsNextToReminders for ordinary events. They have a target of
// their own, as the manual advises.
func (b *Bench) measureReminders(ctx context.Context, dir string, n int) (err error) {
	reminders, others := newArrivalRecorder(n), newArrivalRecorder(1+eventsNextToReminders)
	mailer, err := newReceiver(reminders)
	if err != nil {
		return err
	}
	defer mailer.close()
	crm, err := newReceiver(others)
	if err != nil {
		return err
	}
	defer crm.close()

	app, err := newApplicationWithReminders(ctx, dir, mailer.url, crm.url)
	if err != nil {
		return err
	}
	defer app.db.Close()
	process, err := b.opts.StartRun(ctx, dir)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, process.Stop(ctx)) }()

	if err := app.remindTomorrow(ctx, n); err != nil {
		return err
	}
	if _, err := app.commitAndAwait(ctx, others, 0); err != nil { // The reminders are then imported too.
		return err
	}

	logPath := node.DatabasePath(filepath.Join(dir, "app.db.outlog"))
	if b.size.idleTime > 0 {
		idle, err := watchIdle(ctx, process.PID(), logPath, b.size.idleTime)
		if err != nil {
			return err
		}
		const cpuGoalPercent = 0.5
		b.addFigures("reminders", idle.figures("idle: ", cpuGoalPercent)...)
	}

	if err := makeTimersDue(ctx, logPath); err != nil {
		return err
	}
	return b.watchFiring(ctx, process, app, reminders, others)
}

// watchFiring reports what the reminders cost until all have arrived, and how long other events take meanwhile.
func (b *Bench) watchFiring(ctx context.Context, process Process, app *application, reminders, others *arrivalRecorder) error {
	before, _ := platform.FootprintOf(process.PID())
	start := time.Now()

	var slowest time.Duration
	for seq := 1; seq <= eventsNextToReminders; seq++ {
		latency, err := app.commitAndAwait(ctx, others, seq)
		if err != nil {
			return err
		}
		slowest = max(slowest, latency)
	}
	if err := reminders.wait(ctx); err != nil {
		return err
	}

	count := float64(len(reminders.arrivedAt))
	b.addFigures("reminders",
		singleFigure("due at once: delivered", "events/s", count/time.Since(start).Seconds()),
		singleFigure("due at once: slowest other event", "ms", milliseconds(slowest)),
	)
	if after, _ := platform.FootprintOf(process.PID()); after.RSS > 0 {
		b.addFigures("reminders",
			singleFigure("due at once: processor time per event", "µs", 1000*milliseconds(after.CPU-before.CPU)/count),
			singleFigure("due at once: peak resident", "MiB", float64(after.Peak)/mib),
		)
	}
	return nil
}

func newApplicationWithReminders(ctx context.Context, dir, mailerURL, crmURL string) (*application, error) {
	app, err := newApplication(ctx, dir, crmURL)
	if err != nil {
		return nil, err
	}

	_, err = app.db.ExecContext(ctx, `ALTER TABLE outbox ADD COLUMN headers TEXT`)
	settings := "database: app.db\ndeliver:\n" +
		"  crm: { webhook: " + crmURL + ", types: OrderPlaced }\n" +
		"  mailer: { webhook: " + mailerURL + ", types: MailDue, concurrency: 32 }\n"
	if err := errors.Join(err, writeSettings(dir, settings)); err != nil {
		return nil, errors.Join(err, app.db.Close())
	}
	return app, nil
}

// remindTomorrow commits n reminders, each of an aggregate of its own.
func (a *application) remindTomorrow(ctx context.Context, n int) error {
	const insert = `
		WITH RECURSIVE numbers (seq) AS (SELECT 0 UNION ALL SELECT seq + 1 FROM numbers WHERE seq + 1 < ?)
		INSERT INTO outbox (aggregate_type, aggregate_id, type, payload, headers)
		SELECT 'mail', seq, 'MailDue', json_object('seq', seq), json_object('not_before', unixepoch('now', '+1 day')) FROM numbers`

	_, err := a.db.ExecContext(ctx, insert, n)
	return err
}

// commitAndAwait commits one event, and returns how long it has taken to arrive.
func (a *application) commitAndAwait(ctx context.Context, arrivals *arrivalRecorder, seq int) (time.Duration, error) {
	start := time.Now()
	if err := a.commit(ctx, seq, seq+1); err != nil {
		return 0, err
	}

	for retry.Sleep(ctx, 10*time.Millisecond) {
		arrivals.mu.Lock()
		arrivedAt := arrivals.arrivedAt[seq]
		arrivals.mu.Unlock()

		if !arrivedAt.IsZero() {
			return arrivedAt.Sub(start), nil
		}
	}
	return 0, ctx.Err()
}

// makeTimersDue saves the benchmark from waiting for tomorrow.
func makeTimersDue(ctx context.Context, logPath string) error {
	log, err := openFile(ctx, logPath, time.Minute, `UPDATE outlog_timers SET due_at = created_at`)
	if err != nil {
		return err
	}
	return log.db.Close()
}
