package bench

import (
	"context"
	"fmt"
	"os"
	"runtime"
	"runtime/pprof"
	"time"

	"outlog/internal/base/platform"
)

// variant is one way to do the work of a scenario, such as with or without outlog.
type variant struct {
	name string
	unit string // the unit of the variant's rate

	// run does the work once, in the empty directory dir. It does not time its own setup.
	run func(ctx context.Context, dir string) (sample, error)
}

// sample is the result of one run of a variant.
type sample struct {
	n       int // the number of operations
	elapsed time.Duration
	cpu     time.Duration // 0 if the system does not report processor time
}

func (s sample) rate() float64 { return float64(s.n) / s.elapsed.Seconds() }

// timed measures the elapsed time and processor time of fn, which returns its number of
// operations.
func timed(fn func() (n int, err error)) (sample, error) {
	runtime.GC() // fn should not pay for the garbage of the setup.
	cpuBefore, start := processorTime(), time.Now()
	n, err := fn()
	return sample{n: n, elapsed: time.Since(start), cpu: processorTime() - cpuBefore}, err
}

// processorTime returns the processor time that this process has used so far.
func processorTime() time.Duration {
	f, _ := platform.FootprintOf(os.Getpid())
	return f.CPU
}

// samples maps a variant's name to its sample from each round.
type samples map[string][]sample

// compare runs each variant once per round. Each round begins with a different variant.
func (b *Bench) compare(ctx context.Context, rounds int, variants ...variant) (samples, error) {
	results := samples{}
	for round := range rounds {
		for i := range variants {
			v := variants[(round+i)%len(variants)]
			result, err := b.runOnce(ctx, v)
			if err != nil {
				return nil, fmt.Errorf("%s: %w", v.name, err)
			}
			results[v.name] = append(results[v.name], result)
		}
	}
	return results, nil
}

// runOnce runs a variant in a new temporary directory, and advances the progress bar.
func (b *Bench) runOnce(ctx context.Context, v variant) (sample, error) {
	defer b.step()
	dir, err := os.MkdirTemp(b.opts.Dir, "run-")
	if err != nil {
		return sample{}, err
	}
	defer os.RemoveAll(dir)

	var result sample
	pprof.Do(ctx, pprof.Labels("side", v.name), func(ctx context.Context) { result, err = v.run(ctx, dir) })
	return result, err
}

// rates returns the figure for a variant's operations per second.
func (s samples) rates(v variant) Figure {
	var values []float64
	for _, round := range s[v.name] {
		values = append(values, round.rate())
	}
	return newFigure(v.name, v.unit, values)
}

// ratio returns the figure for one variant's rate divided by the baseline's rate in the same
// round.
func (s samples) ratio(v, baseline variant) Figure {
	var values []float64
	for i, round := range s[v.name] {
		values = append(values, round.rate()/s[baseline.name][i].rate())
	}
	return newFigure(v.name+" / "+baseline.name, ratioUnit, values)
}

// cpu returns the figure for a variant's processor time per operation, in microseconds.
func (s samples) cpu(v variant, label string) Figure {
	var values []float64
	for _, round := range s[v.name] {
		values = append(values, float64(round.cpu.Microseconds())/float64(round.n))
	}
	return newFigure("processor time "+label, "µs", values)
}
