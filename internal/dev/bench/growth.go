package bench

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httputil"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"outlog/internal/base/platform"
	"outlog/internal/base/retry"
)

// growthTimeout ends a measurement whose events do not arrive.
const growthTimeout = 10 * time.Minute

// dimension is a quantity that the scenario growth scales up, such as the number of targets.
type dimension struct {
	name    string
	counts  []int
	measure func(ctx context.Context, inst *installation, n int) ([]Figure, error)
	figures [][]Figure // the results for each element of counts
}

// benchGrowth measures how the costs of `outlog run` grow with its targets, captured tables and files.
// It reports nothing on a system that does not expose a process's resource usage.
func (b *Bench) benchGrowth(ctx context.Context) error {
	if _, known := platform.FootprintOf(os.Getpid()); !known {
		// Advance the progress bar past the skipped measurements.
		for range 2 + len(b.size.fileCounts) {
			b.step()
		}
		return nil
	}

	if _, err := b.runOnce(ctx, variant{run: b.measureAppCommit}); err != nil {
		return err
	}

	targets := &dimension{name: "targets", counts: b.size.growthCounts, measure: b.measureManyTargets}
	tables := &dimension{name: "captured tables", counts: b.size.growthCounts, measure: b.measureManyTables}
	if err := b.measureTogether(ctx, targets, tables); err != nil {
		return err
	}
	b.step()

	files := &dimension{name: "files", counts: b.size.fileCounts, measure: b.measureManyFiles}
	for _, n := range files.counts {
		figures, err := b.measureWith(ctx, files, n)
		if err != nil {
			return err
		}
		files.figures = append(files.figures, figures)
		b.step()
	}

	for _, d := range []*dimension{targets, tables, files} {
		b.addFigures("growth with "+d.name, d.compare()...)
	}
	return nil
}

// measureTogether runs all measurements at once. They mostly wait, and each has its own process.
func (b *Bench) measureTogether(ctx context.Context, dimensions ...*dimension) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	var wg sync.WaitGroup
	for _, d := range dimensions {
		d.figures = make([][]Figure, len(d.counts))
		for i, n := range d.counts {
			wg.Go(func() {
				var err error
				if d.figures[i], err = b.measureWith(ctx, d, n); err != nil {
					cancel(err)
				}
			})
		}
	}
	wg.Wait()
	return context.Cause(ctx)
}

// measureWith runs one measurement, such as that for n targets, with its own directory and
// receiver.
func (b *Bench) measureWith(ctx context.Context, d *dimension, n int) (figures []Figure, err error) {
	ctx, cancel := context.WithTimeout(ctx, growthTimeout)
	defer cancel()

	inst := &installation{}
	if inst.dir, err = os.MkdirTemp(b.opts.Dir, "run-"); err != nil {
		return nil, err
	}
	defer os.RemoveAll(inst.dir)
	if inst.receiver, err = newReceiver(inst); err != nil {
		return nil, err
	}
	defer inst.receiver.close()

	figures, err = d.measure(ctx, inst, n)
	if err = errors.Join(err, inst.stop(ctx)); err != nil {
		return nil, fmt.Errorf("%d %s: %w", n, d.name, err)
	}
	return figures, nil
}

// compare shows how each figure grows. For the counts 1 and 100, it returns "X, with 1", "X, with
// 100" and the ratio "X, with 100 / with 1" for each figure X.
func (d *dimension) compare() (list []Figure) {
	last := len(d.counts) - 1
	for i, first := range d.figures[0] {
		for countIndex, n := range d.counts {
			name := fmt.Sprintf("%s, with %d", first.Name, n)
			list = append(list, singleFigure(name, first.Unit, d.figures[countIndex][i].Value))
		}
		if first.Value > 0 {
			name := fmt.Sprintf("%s, with %d / with %d", first.Name, d.counts[last], d.counts[0])
			list = append(list, singleFigure(name, ratioUnit, d.figures[last][i].Value/first.Value))
		}
	}
	return list
}

// installation is a directory, its `outlog run`, and the receiver of all its webhooks.
type installation struct {
	dir      string
	receiver *receiver
	process  Process // nil while outlog is stopped

	delivered    atomic.Int64
	requestBytes atomic.Int64 // It counts the current process's requests only.
}

// ServeHTTP accepts a webhook, and counts it and its bytes.
func (inst *installation) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	request, err := httputil.DumpRequest(r, true)
	inst.requestBytes.Add(int64(len(request)))
	if err != nil {
		w.WriteHeader(http.StatusBadRequest)
		return
	}
	inst.delivered.Add(1)
}

func (inst *installation) stop(ctx context.Context) error {
	if inst.process == nil {
		return nil
	}

	err := inst.process.Stop(ctx)
	inst.process = nil
	inst.requestBytes.Store(0)
	return err
}

// awaitDelivered waits until the receiver has accepted a total of n requests.
func (inst *installation) awaitDelivered(ctx context.Context, n int) error {
	for inst.delivered.Load() < int64(n) {
		if !retry.Sleep(ctx, 5*time.Millisecond) {
			return fmt.Errorf("only %d of %d webhooks arrived: %w", inst.delivered.Load(), n, ctx.Err())
		}
	}
	return nil
}

// costSince returns the resources that the process has used since an earlier reading, or since
// its start if earlier is zero. The system counts HTTP requests as written bytes, so they are
// subtracted.
func (inst *installation) costSince(earlier platform.Footprint) (platform.Footprint, error) {
	cost, _ := platform.FootprintOf(inst.process.PID())
	if cost.RSS == 0 {
		return cost, errors.New("outlog run has ended")
	}

	cost.CPU -= earlier.CPU
	cost.Written = max(0, cost.Written-inst.requestBytes.Load()-earlier.Written)
	return cost, nil
}

// eachSecond calls fn once per second, warmUp + n times. It returns outlog's resource usage
// during the last n seconds.
func (inst *installation) eachSecond(
	ctx context.Context, warmUp, n int, fn func(i int) error,
) (cost platform.Footprint, err error) {
	var afterWarmUp platform.Footprint
	start := time.Now()
	for i := range warmUp + n {
		if i == warmUp {
			if afterWarmUp, err = inst.costSince(platform.Footprint{}); err != nil {
				return cost, err
			}
		}
		if err := fn(i); err != nil {
			return cost, err
		}
		retry.Sleep(ctx, time.Until(start.Add(time.Duration(i+1)*time.Second)))
		if ctx.Err() != nil {
			return cost, ctx.Err()
		}
	}
	return inst.costSince(afterWarmUp)
}
