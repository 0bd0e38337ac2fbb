package bench

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"time"

	"outlog/internal/base/platform"
	"outlog/internal/base/retry"
	"outlog/node"
	"outlog/outbox"
	"outlog/store"
)

// Service describes the order service, which runs as a separate process, as it does in production.
type Service struct {
	Migrations store.Migrations

	// NewOrderEvent returns the event for a new order.
	NewOrderEvent func(id string, seq int) outbox.Event

	// Start starts the service with the data directory dir, and returns when it is ready.
	Start func(ctx context.Context, dir string) (Process, error)
}

// Process is a running service.
type Process interface {
	PID() int
	Stop(ctx context.Context) error
}

const mib = 1 << 20

// benchIdle measures the service's start time, its resource usage while idle, and the binary's
// size.
func (b *Bench) benchIdle(ctx context.Context) error {
	_, err := b.runOnce(ctx, variant{run: func(ctx context.Context, dir string) (s sample, err error) {
		start := time.Now()
		process, err := b.opts.Service.Start(ctx, dir)
		if err != nil {
			return s, err
		}
		b.addFigures("idle", singleFigure("start to ready", "ms", milliseconds(time.Since(start))).atMost(150))

		cost, err := watchIdle(ctx, process.PID(), node.DatabasePath(dir), b.size.idleTime)
		const cpuGoalPercent = 0.3
		b.addFigures("idle", cost.figures("", cpuGoalPercent)...)
		b.addFigures("idle", singleFigure("changes of the database files", "", cost.changedFiles))
		return s, errors.Join(err, process.Stop(ctx))
	}})
	if err != nil {
		return err
	}

	if !isStripped() {
		return nil
	}
	if size, err := executableSize(); err == nil {
		b.addFigures("idle", singleFigure("binary, stripped", "MiB", size/mib).atMost(40))
	}
	return nil
}

// idleSettleTime is how long a service may stay busy after its last work. It empties the
// write-ahead log after five seconds, and releases memory within ten.
const idleSettleTime = 11 * time.Second

// idleCost is the resource usage of an idle process.
type idleCost struct {
	platform.Footprint         // the final reading, or zero if the system reports none
	cpuPercent         float64 // 100 is one whole processor.
	changedFiles       float64 // how many of the database's files changed
}

// figures returns the idle processor and memory usage, or nil if the system does not report them.
func (c idleCost) figures(prefix string, cpuGoal float64) []Figure {
	if c.RSS == 0 {
		return nil
	}
	return []Figure{
		singleFigure(prefix+"processor", "%", c.cpuPercent).atMost(cpuGoal),
		singleFigure(prefix+"resident", "MiB", float64(c.RSS)/mib),
		singleFigure(prefix+"resident without the program's file", "MiB", float64(c.Own)/mib),
	}
}

// watchIdle waits for a process to settle, and then measures it for the given duration.
func watchIdle(ctx context.Context, pid int, database string, duration time.Duration) (cost idleCost, err error) {
	if !retry.Sleep(ctx, idleSettleTime) {
		return cost, ctx.Err()
	}

	before, _ := platform.FootprintOf(pid)
	stampsBefore := fileStamps(database)
	start := time.Now()
	if !retry.Sleep(ctx, duration) {
		return cost, ctx.Err()
	}

	cost.Footprint, _ = platform.FootprintOf(pid)
	cost.cpuPercent = 100 * (cost.CPU - before.CPU).Seconds() / time.Since(start).Seconds()
	for i, stamp := range fileStamps(database) {
		if stamp != stampsBefore[i] {
			cost.changedFiles++
		}
	}
	return cost, nil
}

// fileStamps returns the modification time and size of the database, and of its write-ahead log.
func fileStamps(database string) (out [2]string) {
	for i, name := range []string{database, database + "-wal"} {
		if st, err := os.Stat(name); err == nil {
			out[i] = fmt.Sprint(st.ModTime(), st.Size())
		}
	}
	return out
}

func executableSize() (float64, error) {
	exe, err := os.Executable()
	if err != nil {
		return 0, err
	}
	st, err := os.Stat(exe)
	if err != nil {
		return 0, err
	}
	return float64(st.Size()), nil
}

// isStripped reports whether this program was built without symbols.
func isStripped() bool {
	info, ok := debug.ReadBuildInfo()
	return ok && slices.ContainsFunc(info.Settings, func(s debug.BuildSetting) bool {
		return s.Key == "-ldflags" && slices.Contains(strings.Fields(s.Value), "-s")
	})
}

// benchPending measures a service that starts with a backlog: how soon it is ready, how soon it
// publishes, and its throughput and memory until all events are published and applied.
func (b *Bench) benchPending(ctx context.Context) error {
	n := b.size.pendingEvents
	var result drainResult
	_, err := b.runOnce(ctx, variant{run: func(ctx context.Context, dir string) (s sample, err error) {
		if _, err := b.fillServiceLog(ctx, dir, n, orderedID); err != nil {
			return s, err
		}
		result, err = b.measureDrain(ctx, dir, n)
		return s, err
	}})
	if err != nil {
		return err
	}

	scenario := fmt.Sprintf("start with %d pending", n)
	b.addFigures(scenario,
		singleFigure("start to ready", "ms", milliseconds(result.ready)),
		singleFigure("start to first publish", "ms", milliseconds(result.firstPublish)).atMost(2000),
		singleFigure("published and applied by both", "events/s", result.rate),
	)
	b.addFigures(scenario, result.memoryFigures()...)
	return nil
}

// singleFigure returns a figure that was measured only once.
func singleFigure(name, unit string, v float64) Figure { return newFigure(name, unit, []float64{v}) }

// drainResult holds the measurements of a service that starts with a backlog.
type drainResult struct {
	ready, firstPublish time.Duration // measured from the start of the process
	rate                float64       // events per second that were published, and applied by every consumer
	peakMemory          int64         // in bytes, or 0 if the system does not report it
}

func (d drainResult) memoryFigures() []Figure {
	if d.peakMemory == 0 {
		return nil
	}
	return []Figure{singleFigure("most resident", "MiB", float64(d.peakMemory)/mib).atMost(150)}
}

// measureDrain runs the service in dir until the first n events are published and applied.
func (b *Bench) measureDrain(ctx context.Context, dir string, n int) (result drainResult, err error) {
	start := time.Now()
	process, err := b.opts.Service.Start(ctx, dir)
	if err != nil {
		return result, err
	}
	result.ready = time.Since(start)

	firstPublish, total, err := watchDrain(ctx, dir, n, start)
	if footprint, ok := platform.FootprintOf(process.PID()); ok {
		result.peakMemory = footprint.Peak
	}
	result.firstPublish = firstPublish
	result.rate = float64(n) / total.Seconds()
	return result, errors.Join(err, process.Stop(ctx))
}

// fillServiceLog creates the service's log in dir with n orders. It returns the append rate of
// the last tenth, divided by the rate of the first tenth.
func (b *Bench) fillServiceLog(ctx context.Context, dir string, n int, newID idMaker) (rateRatio float64, err error) {
	nd, err := node.Open(ctx, node.Options{
		Dir:         dir,
		Synchronous: "NORMAL",
		Migrations:  []store.Migrations{b.opts.Service.Migrations},
	})
	if err != nil {
		return 0, err
	}

	tenth := max(1, n/10)
	var first, last sample
	for done := 0; done < n; done += tenth {
		size := min(tenth, n-done)
		newEvent := func(_ string, i int) outbox.Event {
			seq := done + i
			return b.opts.Service.NewOrderEvent(newID(nd, seq), seq)
		}

		last, err = timed(func() (int, error) { return size, appendEvents(ctx, nd, size, newEvent) })
		if err != nil {
			return 0, errors.Join(err, nd.Close())
		}
		if done == 0 {
			first = last
		}
	}
	return last.rate() / first.rate(), nd.Close()
}

// idMaker makes the id of an order.
type idMaker func(nd *node.Node, seq int) string

func orderedID(nd *node.Node, _ int) string { return nd.Store().NewID() }

// randomID returns a hash of seq, which spreads the aggregates over their whole table.
func randomID(_ *node.Node, seq int) string {
	return fmt.Sprintf("%x", sha256.Sum256([]byte(strconv.Itoa(seq))))[:26]
}

// watchDrain polls the service's database. It returns the time from start until the first event
// is published, and until the first n events are published and applied by every consumer.
func watchDrain(
	ctx context.Context, dir string, n int, start time.Time,
) (firstPublish, total time.Duration, err error) {
	db, err := store.OpenReader(ctx, node.DatabasePath(dir))
	if err != nil {
		return 0, 0, err
	}
	defer db.Close()

	const selectCursors = `
		SELECT (SELECT coalesce(max(last_position), 0) FROM outlog_publications WHERE published_at >= ?),
			coalesce((SELECT min(position) FROM outlog_consumers), 0)`
	var published, applied int64
	for min(published, applied) < int64(n) {
		row := db.Reader().QueryRowContext(ctx, selectCursors, start.UnixMicro())
		if err := row.Scan(&published, &applied); err != nil {
			return 0, 0, err
		}
		if published > 0 && firstPublish == 0 {
			firstPublish = time.Since(start)
		}
		if !retry.Sleep(ctx, time.Millisecond) {
			return 0, 0, ctx.Err()
		}
	}
	return firstPublish, time.Since(start), nil
}
