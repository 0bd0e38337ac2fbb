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
type side struct {
	name string
	unit string // the unit of the variant's rate

	// run does the work once, in the empty directory dir. It does not time its own setup.
	run func(ctx context.Context, dir string) (sample, error)
}

// sample is the result of one run of a variant.
type sample struct {
	n    int // the number of operations
	took time.Duration
	cpu  time.Duration // 0 if the system does not report processor time
}

func (s sample) rate() float64 { return float64(s.n) / s.took.Seconds() }

// timed measures the elapsed time and processor time of fn, which returns its number of
// operations.
func timed(fn func() (n int, err error)) (sample, error) {
	runtime.GC() // fn should not pay for the garbage of the setup.
	cpu, begin := processorTime(), time.Now()
	n, err := fn()
	return sample{n: n, took: time.Since(begin), cpu: processorTime() - cpu}, err
}

// processorTime returns the processor time that this process has used so far.
func processorTime() time.Duration {
	f, _ := platform.FootprintOf(os.Getpid())
	return f.CPU
}

// samples maps a variant's name to its sample from each round.
type samples map[string][]sample

// compare runs each variant once per round. Each round begins with a different variant.
func (b *Bench) compare(ctx context.Context, rounds int, sides ...side) (samples, error) {
	all := samples{}
	for r := range rounds {
		for i := range sides {
			s := sides[(r+i)%len(sides)]
			one, err := b.once(ctx, s)
			if err != nil {
				return nil, fmt.Errorf("%s: %w", s.name, err)
			}
			all[s.name] = append(all[s.name], one)
		}
	}
	return all, nil
}

// runOnce runs a variant in a new temporary directory, and advances the progress bar.
func (b *Bench) once(ctx context.Context, s side) (sample, error) {
	defer b.step()
	dir, err := os.MkdirTemp(b.opts.Dir, "run-")
	if err != nil {
		return sample{}, err
	}
	defer os.RemoveAll(dir)

	var one sample
	pprof.Do(ctx, pprof.Labels("side", s.name), func(ctx context.Context) { one, err = s.run(ctx, dir) })
	return one, err
}

// rates returns the figure for a variant's operations per second.
func (all samples) rates(s side) Figure {
	var v []float64
	for _, one := range all[s.name] {
		v = append(v, one.rate())
	}
	return figure(s.name, s.unit, v)
}

// ratio returns the figure for one variant's rate divided by the baseline's rate in the same
// round.
func (all samples) ratio(of, over side) Figure {
	var v []float64
	for i, one := range all[of.name] {
		v = append(v, one.rate()/all[over.name][i].rate())
	}
	return figure(of.name+" / "+over.name, ratio, v)
}

// cpu returns the figure for a variant's processor time per operation, in microseconds.
func (all samples) cpu(s side, what string) Figure {
	var v []float64
	for _, one := range all[s.name] {
		v = append(v, float64(one.cpu.Microseconds())/float64(one.n))
	}
	return figure("processor time "+what, "µs", v)
}
