package bench

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"outlog/internal/base/platform"
	"outlog/internal/base/retry"
	"outlog/internal/run/appfile"
)

// busyTableCount is how many other tables the application has. Each connection parses them all.
const busyTableCount = 30

// busyApplication is one way in which an application uses its file.
type busyApplication struct {
	name        string
	journalMode string
	reopens     bool   // It opens the file for each commit, as Django and PHP do.
	settings    string // the end of outlog.yaml
	goalPercent float64
}

var busyApplications = []busyApplication{
	{name: "WAL", journalMode: "wal", goalPercent: 4},
	{name: "rollback journal", journalMode: "delete"},
	{name: "a connection per commit", journalMode: "wal", reopens: true},
	{name: "a captured table", journalMode: "wal", settings: "capture: { table0: { columns: all } }\n"},
}

// busyRates are commits a second.
var busyRates = []int{50, 1000}

// benchBusy measures what `outlog run` costs while the application commits without an event.
func (b *Bench) benchBusy(ctx context.Context) error {
	var variants []variant
	goals := map[string]float64{}
	for _, app := range busyApplications {
		for _, rate := range busyRates {
			name := fmt.Sprintf("%s, up to %d a second", app.name, rate)
			goals[name] = app.goalPercent
			variants = append(variants, variant{name, "commits/s", func(ctx context.Context, dir string) (sample, error) {
				return b.commitWithoutEvents(ctx, dir, app, rate)
			}})
		}
	}

	results, err := b.compare(ctx, b.size.rounds, variants...)
	if err != nil {
		return err
	}

	for _, v := range variants {
		var percents []float64
		for _, round := range results[v.name] {
			percents = append(percents, 100*round.cpu.Seconds()/round.elapsed.Seconds())
		}

		b.addFigures("busy", results.rates(v))
		if cost := newFigure(v.name+": processor", "%", percents); cost.High > 0 { // Not every system reports it.
			b.addFigures("busy", cost.atMost(goals[v.name]))
		}
	}
	return nil
}

// commitWithoutEvents commits to another table at a steady rate. The sample has outlog's processor time.
func (b *Bench) commitWithoutEvents(ctx context.Context, dir string, kind busyApplication, rate int) (s sample, err error) {
	app, err := newBusyApplication(ctx, dir, kind)
	if err != nil {
		return s, err
	}
	defer app.db.Close()

	process, err := b.opts.StartRun(ctx, dir)
	if err != nil {
		return s, err
	}
	defer func() { err = errors.Join(err, process.Stop(ctx)) }()

	duration := b.size.latencyTime / 2
	retry.Sleep(ctx, duration/5) // outlog is still busy with its start.

	before, _ := platform.FootprintOf(process.PID())
	start := time.Now()
	for ; s.n == 0 || time.Since(start) < duration; s.n++ {
		if _, err := app.db.ExecContext(ctx, `INSERT INTO visits VALUES (?)`, s.n); err != nil {
			return s, err
		}
		time.Sleep(time.Until(start.Add(time.Duration(s.n+1) * time.Second / time.Duration(rate))))
	}

	after, _ := platform.FootprintOf(process.PID())
	s.elapsed, s.cpu = time.Since(start), after.CPU-before.CPU
	return s, nil
}

func newBusyApplication(ctx context.Context, dir string, kind busyApplication) (*application, error) {
	outboxTable, err := appfile.Definition("sql")
	if err != nil {
		return nil, err
	}

	var schema strings.Builder
	fmt.Fprintf(&schema, `PRAGMA journal_mode = %s; BEGIN; %s; CREATE TABLE visits (n);`, kind.journalMode, outboxTable)
	for i := range busyTableCount {
		fmt.Fprintf(&schema, `
			CREATE TABLE table%d (id INTEGER PRIMARY KEY, name TEXT NOT NULL, note TEXT, count INTEGER DEFAULT 0);
			CREATE INDEX index%[1]d ON table%[1]d (name);`, i)
	}
	schema.WriteString(`COMMIT`)

	const unusedWebhook = "http://127.0.0.1:1/" // There is no event to send.
	app, err := openApplication(ctx, dir, unusedWebhook, kind.settings, 5*time.Second, schema.String())
	if err == nil && kind.reopens {
		app.db.SetMaxIdleConns(0)
	}
	return app, err
}
