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

// side is one way to do the work of a scenario.
type side struct {
	name string
	unit string // of its rate
	// run does the work once in an empty directory. It prepares whatever it needs
	// first and measures the work alone.
	run func(ctx context.Context, dir string) (sample, error)
}

// sample is one run of a side.
type sample struct {
	n    int // how much was done
	took time.Duration
	cpu  time.Duration // of this process; 0 where the system does not say
}

func (s sample) rate() float64 { return float64(s.n) / s.took.Seconds() }

// timed measures fn, which returns how much it did.
func timed(fn func() (n int, err error)) (sample, error) {
	runtime.GC() // what was prepared is not fn's garbage
	cpu, begin := processorTime(), time.Now()
	n, err := fn()
	return sample{n, time.Since(begin), processorTime() - cpu}, err
}

// processorTime is what this process has used of the processors.
func processorTime() time.Duration {
	f, _ := platform.FootprintOf(os.Getpid())
	return f.CPU
}

// samples are the rounds of each side, by its name.
type samples map[string][]sample

// compare runs the sides in turn, so often, each in a directory of its own. Each
// round begins with another side.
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

// rates are a side's figures.
func (all samples) rates(s side) Figure {
	var v []float64
	for _, one := range all[s.name] {
		v = append(v, one.rate())
	}
	return figure(s.name, s.unit, v)
}

// ratio is a side's rate divided by another's, round by round.
func (all samples) ratio(of, over side) Figure {
	var v []float64
	for i, one := range all[of.name] {
		v = append(v, one.rate()/all[over.name][i].rate())
	}
	return figure(of.name+" / "+over.name, ratio, v)
}

// cpu is the processor time per piece of work, in microseconds.
func (all samples) cpu(s side, what string) Figure {
	var v []float64
	for _, one := range all[s.name] {
		v = append(v, float64(one.cpu.Microseconds())/float64(one.n))
	}
	return figure("processor time "+what, "µs", v)
}
