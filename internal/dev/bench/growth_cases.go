package bench

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"outlog/internal/base/platform"
	"outlog/internal/run/appfile"
)

// This file has the measurements of the scenario growth.

const appBusyTimeout = 5 * time.Second

// newOutboxFile creates a file with an outbox table.
func newOutboxFile(ctx context.Context, path string) (*application, error) {
	table, err := appfile.Definition("sql")
	if err != nil {
		return nil, err
	}
	return openFile(ctx, path, appBusyTimeout, table)
}

// repeatNumbered formats each number from 0 to n-1 with format, and concatenates the results.
func repeatNumbered(format string, n int) string {
	var text strings.Builder
	for i := range n {
		fmt.Fprintf(&text, format, i)
	}
	return text.String()
}

// targetSettings returns the settings of n webhooks.
func (inst *installation) targetSettings(n int) string {
	return "deliver:\n" + repeatNumbered("  hook%[1]d: { webhook: '"+inst.receiver.url+"/%[1]d' }\n", n)
}

// perUnitFigures returns the processor time and the written bytes for each of n units of work.
func perUnitFigures(unitName string, n int, cost platform.Footprint) []Figure {
	return []Figure{
		singleFigure("processor time per "+unitName, "ms", milliseconds(cost.CPU)/float64(n)),
		singleFigure("written per "+unitName, "KB", float64(cost.Written)/1000/float64(n)),
	}
}

func peakMemoryFigure(cost platform.Footprint) Figure {
	return singleFigure("most resident", "MiB", float64(cost.Peak)/mib)
}

// measureAppCommit measures the bytes that an application writes for one event without outlog,
// including its WAL checkpoints.
func (b *Bench) measureAppCommit(ctx context.Context, dir string) (s sample, err error) {
	const commits = 2000
	app, err := newOutboxFile(ctx, filepath.Join(dir, "app.db"))
	if err != nil {
		return s, err
	}
	defer app.db.Close()

	before, _ := platform.FootprintOf(os.Getpid())
	for i := range commits {
		if err := app.commit(ctx, i, i+1); err != nil {
			return s, err
		}
	}
	after, _ := platform.FootprintOf(os.Getpid())

	kbPerCommit := float64(after.Written-before.Written) / 1000 / commits
	b.addFigures("growth with targets", singleFigure("written by the application's own commit", "KB", kbPerCommit))
	return s, nil
}

// measureManyTargets measures the cost of n targets: first at one event per second, and then during an
// outage in which one event is waiting.
func (b *Bench) measureManyTargets(ctx context.Context, inst *installation, n int) ([]Figure, error) {
	app, err := newOutboxFile(ctx, filepath.Join(inst.dir, "app.db"))
	if err != nil {
		return nil, err
	}
	defer app.db.Close()

	if err := writeSettings(inst.dir, "database: app.db\n"+inst.targetSettings(n)); err != nil {
		return nil, err
	}
	if inst.process, err = b.opts.StartRun(ctx, inst.dir); err != nil {
		return nil, err
	}

	seconds := b.size.growthSeconds
	steady, err := inst.eachSecond(ctx, seconds/2, seconds, func(i int) error {
		if err := app.commit(ctx, i, i+1); err != nil {
			return err
		}
		return inst.awaitDelivered(ctx, (i+1)*n)
	})
	if err != nil {
		return nil, err
	}

	// Begin the outage, and commit one event that cannot be delivered.
	inst.receiver.close()
	if err := app.commit(ctx, 0, 1); err != nil {
		return nil, err
	}
	// The cost of an outage takes about 75 s to settle, so a shorter warm-up overstates the daily
	// cost. The measurement misses the statistics that are stored every 10 minutes.
	warmUpSeconds := seconds * 3 / 2
	outage, err := inst.eachSecond(ctx, warmUpSeconds, seconds, func(int) error { return nil })

	perDay := (24 * time.Hour).Seconds() / float64(seconds)
	return append(perUnitFigures("event", seconds, steady),
		singleFigure("processor time per day of outage", "s", outage.CPU.Seconds()*perDay),
		singleFigure("written per day of outage", "MB", float64(outage.Written)/1e6*perDay),
		peakMemoryFigure(outage)), err
}

// measureManyTables measures the cost of n captured tables: first at one commit per second to a
// captured table, and then to a table that is not captured.
func (b *Bench) measureManyTables(ctx context.Context, inst *installation, n int) ([]Figure, error) {
	schema := `CREATE TABLE visits (at);` + repeatNumbered(`
		CREATE TABLE table%[1]d (id INTEGER PRIMARY KEY, name, total);
		WITH RECURSIVE seq (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM seq WHERE n < 100)
		INSERT INTO table%[1]d SELECT n, 'name ' || n, 0 FROM seq;`, n)
	app, err := openFile(ctx, filepath.Join(inst.dir, "app.db"), appBusyTimeout, schema)
	if err != nil {
		return nil, err
	}
	defer app.db.Close()

	settings := "database: app.db\n" + inst.targetSettings(1) +
		"capture:\n" + repeatNumbered("  table%d: { columns: all }\n", n)
	if err := writeSettings(inst.dir, settings); err != nil {
		return nil, err
	}
	if inst.process, err = b.opts.StartRun(ctx, inst.dir); err != nil {
		return nil, err
	}

	seconds := b.size.growthSeconds
	steady, err := inst.eachSecond(ctx, seconds/2, seconds, func(i int) error {
		if _, err := app.db.ExecContext(ctx, `UPDATE table0 SET total = total + 1 WHERE id = 1`); err != nil {
			return err
		}
		return inst.awaitDelivered(ctx, i+1)
	})
	if err != nil {
		return nil, err
	}

	uncaptured, err := inst.eachSecond(ctx, seconds, seconds, func(i int) error {
		_, err := app.db.ExecContext(ctx, `INSERT INTO visits VALUES (?)`, i)
		return err
	})

	figures := append(perUnitFigures("event", seconds, steady), perUnitFigures("uncaptured commit", seconds, uncaptured)...)
	return append(figures, peakMemoryFigure(uncaptured)), err
}

// measureManyFiles measures the first start and a restart with n application files. Each measurement
// lasts until a new event from every file has arrived.
func (b *Bench) measureManyFiles(ctx context.Context, inst *installation, n int) (figures []Figure, err error) {
	settings := "dir: data\ndatabase:\n" + repeatNumbered("  - app%d.db\n", n) + inst.targetSettings(1)
	if err := writeSettings(inst.dir, settings); err != nil {
		return nil, err
	}
	schema, err := appfile.Definition("sql")
	if err != nil {
		return nil, err
	}

	for round, name := range []string{"first start", "restart"} {
		for i := range n {
			path := filepath.Join(inst.dir, fmt.Sprintf("app%d.db", i))
			app, err := openFile(ctx, path, appBusyTimeout, `PRAGMA synchronous = off;`+schema)
			if err != nil {
				return nil, err
			}
			event := round*n + i
			if err := errors.Join(app.commit(ctx, event, event+1), app.db.Close()); err != nil {
				return nil, err
			}
		}
		schema = "" // The tables exist now.

		startFigures, err := b.measureStart(ctx, inst, n)
		if err != nil {
			return nil, err
		}
		for _, f := range startFigures {
			f.Name = name + ": " + f.Name
			figures = append(figures, f)
		}
	}
	return figures, nil
}

// measureStart starts the service, measures it until the given number of events have arrived,
// and stops it.
func (b *Bench) measureStart(ctx context.Context, inst *installation, events int) (figures []Figure, err error) {
	inst.delivered.Store(0)
	start := time.Now()
	if inst.process, err = b.opts.StartRun(ctx, inst.dir); err != nil {
		return nil, err
	}
	if err := inst.awaitDelivered(ctx, events); err != nil {
		return nil, err
	}

	took := time.Since(start)
	cost, err := inst.costSince(platform.Footprint{})
	return []Figure{
		singleFigure("time to an event of every file", "ms", milliseconds(took)),
		singleFigure("processor time", "ms", milliseconds(cost.CPU)),
		singleFigure("written", "MB", float64(cost.Written)/1e6),
		peakMemoryFigure(cost),
	}, errors.Join(err, inst.stop(ctx))
}
