package bench

import (
	"context"
	"errors"
	"time"

	"outlog/internal/base/platform"
	"outlog/internal/base/retry"
)

// benchQuiet measures what `outlog run` costs at one event a second.
func (b *Bench) benchQuiet(ctx context.Context) error {
	n := b.size.quietEvents
	var before, after platform.Footprint
	_, err := b.runOnce(ctx, variant{run: func(ctx context.Context, dir string) (s sample, err error) {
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

	cpuPerEvent := milliseconds(after.CPU-before.CPU) / float64(n)
	kbPerEvent := float64(after.Written-before.Written) / 1000 / float64(n)
	b.addFigures("quiet",
		singleFigure("processor time per event at one a second", "ms", cpuPerEvent),
		singleFigure("written per event at one a second", "KB", kbPerEvent).atMost(45),
	)
	return nil
}

// trickle commits one event per second. It returns outlog's resource usage after warmUp events,
// and again after n more.
func (b *Bench) trickle(ctx context.Context, dir string, warmUp, n int) (before, after platform.Footprint, err error) {
	arrivals := newArrivalRecorder(warmUp + n)
	receiver, err := newReceiver(arrivals)
	if err != nil {
		return before, after, err
	}
	defer receiver.close()

	app, err := newApplication(ctx, dir, receiver.url)
	if err != nil {
		return before, after, err
	}
	defer app.db.Close()

	process, err := b.opts.StartRun(ctx, dir)
	if err != nil {
		return before, after, err
	}
	defer func() { err = errors.Join(err, process.Stop(ctx)) }()

	for i := range warmUp + n {
		if i == warmUp {
			before, _ = platform.FootprintOf(process.PID())
		}
		if err := app.commit(ctx, i, i+1); err != nil {
			return before, after, err
		}
		retry.Sleep(ctx, time.Second)
	}

	err = arrivals.wait(ctx)
	after, _ = platform.FootprintOf(process.PID())
	return before, after, err
}
