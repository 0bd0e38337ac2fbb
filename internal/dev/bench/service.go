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
	Placed func(id string, seq int) outbox.Event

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
func (b *Bench) idle(ctx context.Context) error {
	_, err := b.once(ctx, side{run: func(ctx context.Context, dir string) (s sample, err error) {
		begin := time.Now()
		p, err := b.opts.Service.Start(ctx, dir)
		if err != nil {
			return s, err
		}
		b.found("idle", one("start to ready", "ms", ms(time.Since(begin))).atMost(150))

		took, err := watchIdle(ctx, p.PID(), node.DatabasePath(dir), b.size.idle)
		b.found("idle", took.figures("", 0.3)...)
		b.found("idle", one("changes of the database files", "", took.changes))
		return s, errors.Join(err, p.Stop(ctx))
	}})
	if err != nil {
		return err
	}

	if !stripped() {
		return nil
	}
	if size, err := ownSize(); err == nil {
		b.found("idle", one("binary, stripped", "MiB", size/mib).atMost(40))
	}
	return nil
}

// idleSettleTime is how long a service may stay busy after its last work. It empties the
// write-ahead log after five seconds, and releases memory within ten.
const idleAfter = 11 * time.Second

// idleCost is the resource usage of an idle process.
type idleCost struct {
	platform.Footprint         // the final reading, or zero if the system reports none
	processor          float64 // 100 is one whole processor.
	changes            float64 // how many of the database's files changed
}

func (c idleCost) figures(prefix string, mostProcessor float64) []Figure {
	if c.RSS == 0 {
		return nil
	}
	return []Figure{
		one(prefix+"processor", "%", c.processor).atMost(mostProcessor),
		one(prefix+"resident", "MiB", float64(c.RSS)/mib),
		one(prefix+"resident without the program's file", "MiB", float64(c.Own)/mib),
	}
}

// watchIdle waits for a process to settle, and then measures it for the given duration.
func watchIdle(ctx context.Context, pid int, database string, d time.Duration) (c idleCost, err error) {
	if !retry.Sleep(ctx, idleAfter) {
		return c, ctx.Err()
	}

	before, _ := platform.FootprintOf(pid)
	files := fileTimes(database)
	begin := time.Now()
	if !retry.Sleep(ctx, d) {
		return c, ctx.Err()
	}

	c.Footprint, _ = platform.FootprintOf(pid)
	c.processor = 100 * (c.CPU - before.CPU).Seconds() / time.Since(begin).Seconds()
	for i, at := range fileTimes(database) {
		if at != files[i] {
			c.changes++
		}
	}
	return c, nil
}

// fileStamps returns the modification time and size of the database, and of its write-ahead log.
func fileTimes(database string) (out [2]string) {
	for i, name := range []string{database, database + "-wal"} {
		if st, err := os.Stat(name); err == nil {
			out[i] = fmt.Sprint(st.ModTime(), st.Size())
		}
	}
	return out
}

func ownSize() (float64, error) {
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

// stripped reports whether this program was built without symbols.
func stripped() bool {
	info, ok := debug.ReadBuildInfo()
	return ok && slices.ContainsFunc(info.Settings, func(s debug.BuildSetting) bool {
		return s.Key == "-ldflags" && slices.Contains(strings.Fields(s.Value), "-s")
	})
}

// benchPending measures a service that starts with a backlog: how soon it is ready, how soon it
// publishes, and its throughput and memory until all events are published and applied.
func (b *Bench) pending(ctx context.Context) error {
	n := b.size.pending
	var d drain
	_, err := b.once(ctx, side{run: func(ctx context.Context, dir string) (s sample, err error) {
		if _, err := b.fillService(ctx, dir, n, orderedID); err != nil {
			return s, err
		}
		d, err = b.drain(ctx, dir, n)
		return s, err
	}})
	if err != nil {
		return err
	}

	scenario := fmt.Sprintf("start with %d pending", n)
	b.found(scenario,
		one("start to ready", "ms", ms(d.ready)),
		one("start to first publish", "ms", ms(d.first)).atMost(2000),
		one("published and applied by both", "events/s", d.rate),
	)
	b.found(scenario, d.resident()...)
	return nil
}

// singleFigure returns a figure that was measured only once.
func one(name, unit string, v float64) Figure { return figure(name, unit, []float64{v}) }

// drainResult holds the measurements of a service that starts with a backlog.
type drain struct {
	ready, first time.Duration // measured from the start of the process
	rate         float64       // events per second that were published, and applied by every consumer
	peak         int64         // in bytes, or 0 if the system does not report it
}

func (d drain) resident() []Figure {
	if d.peak == 0 {
		return nil
	}
	return []Figure{one("most resident", "MiB", float64(d.peak)/mib).atMost(150)}
}

// measureDrain runs the service in dir until the first n events are published and applied.
func (b *Bench) drain(ctx context.Context, dir string, n int) (d drain, err error) {
	begin := time.Now()
	p, err := b.opts.Service.Start(ctx, dir)
	if err != nil {
		return d, err
	}
	d.ready = time.Since(begin)

	first, all, err := watchDrain(ctx, dir, n, begin)
	if f, ok := platform.FootprintOf(p.PID()); ok {
		d.peak = f.Peak
	}
	d.first = first
	d.rate = float64(n) / all.Seconds()
	return d, errors.Join(err, p.Stop(ctx))
}

// fillServiceLog creates the service's log in dir with n orders. It returns the append rate of
// the last tenth, divided by the rate of the first tenth.
func (b *Bench) fillService(ctx context.Context, dir string, n int, id idMaker) (slope float64, err error) {
	nd, err := node.Open(ctx, node.Options{
		Dir:         dir,
		Synchronous: "NORMAL",
		Migrations:  []store.Migrations{b.opts.Service.Migrations},
	})
	if err != nil {
		return 0, err
	}

	part := max(1, n/10)
	var first, last sample
	for done := 0; done < n; done += part {
		size := min(part, n-done)
		newEvent := func(_ string, i int) outbox.Event {
			seq := done + i
			return b.opts.Service.Placed(id(nd, seq), seq)
		}

		last, err = timed(func() (int, error) { return size, fillWith(ctx, nd, size, newEvent) })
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
	ctx context.Context, dir string, n int, begin time.Time,
) (first, all time.Duration, err error) {
	db, err := store.OpenReader(ctx, node.DatabasePath(dir))
	if err != nil {
		return 0, 0, err
	}
	defer db.Close()

	const selectCursors = `
		SELECT (SELECT coalesce(max(last_position), 0) FROM outlog_publications WHERE published_at >= ?),
			coalesce((SELECT min(position) FROM outlog_consumers), 0)`
	var relay, consumers int64
	for min(relay, consumers) < int64(n) {
		row := db.Reader().QueryRowContext(ctx, selectCursors, begin.UnixMicro())
		if err := row.Scan(&relay, &consumers); err != nil {
			return 0, 0, err
		}
		if relay > 0 && first == 0 {
			first = time.Since(begin)
		}
		if !retry.Sleep(ctx, time.Millisecond) {
			return 0, 0, ctx.Err()
		}
	}
	return first, time.Since(begin), nil
}
