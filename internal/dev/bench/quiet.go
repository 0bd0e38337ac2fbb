package bench

import (
	"context"
	"errors"
	"time"

	"outlog/internal/base/platform"
	"outlog/internal/base/retry"
)

// quiet measures what `outlog run` costs at one event a second.
func (b *Bench) quiet(ctx context.Context) error {
	n := b.size.quiet
	var before, after platform.Footprint
	_, err := b.once(ctx, side{run: func(ctx context.Context, dir string) (s sample, err error) {
		// The warm-up skips the first seconds, in which outlog is still busy with its start.
		before, after, err = b.trickle(ctx, dir, n/3, n)
		return s, err
	}})
	if err != nil {
		return err
	}

	if after.RSS == 0 {
		return nil // The system does not report resource usage.
	}

	cpuPerEvent := ms(after.CPU-before.CPU) / float64(n)
	kbPerEvent := float64(after.Written-before.Written) / 1000 / float64(n)
	b.found("quiet",
		one("processor time per event at one a second", "ms", cpuPerEvent),
		one("written per event at one a second", "KB", kbPerEvent).atMost(45),
	)
	return nil
}

// trickle commits one event per second. It returns outlog's resource usage after warmUp events,
// and again after n more.
func (b *Bench) trickle(ctx context.Context, dir string, warmUp, n int) (before, after platform.Footprint, err error) {
	got := newArrivals(warmUp + n)
	t, err := newTarget(got)
	if err != nil {
		return before, after, err
	}
	defer t.close()

	app, err := newApplication(ctx, dir, t.url)
	if err != nil {
		return before, after, err
	}
	defer app.db.Close()

	p, err := b.opts.Beside(ctx, dir)
	if err != nil {
		return before, after, err
	}
	defer func() { err = errors.Join(err, p.Stop(ctx)) }()

	for i := range warmUp + n {
		if i == warmUp {
			before, _ = platform.FootprintOf(p.PID())
		}
		if err := app.commit(ctx, i, i+1); err != nil {
			return before, after, err
		}
		retry.Sleep(ctx, time.Second)
	}

	err = got.wait(ctx)
	after, _ = platform.FootprintOf(p.PID())
	return before, after, err
}
