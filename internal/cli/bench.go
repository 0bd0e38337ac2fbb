package cli

import (
	"context"
	"errors"
	"io"
	"os"
	"runtime/pprof"
)

// BenchFlags are the flags of `outlog bench`.
type BenchFlags struct {
	jsonFlag
	Dir     string   `env:"-" placeholder:"DIR" help:"New or empty directory on the disk to measure. Without it a temporary one is used, which may not be on a disk."`
	Quick   bool     `help:"Run shorter rounds, which take minutes instead of half an hour."`
	Only    []string `placeholder:"SCENARIO" help:"Only these scenarios, separated by commas."`
	Profile string   `placeholder:"FILE" help:"Write a CPU profile; its samples are labelled with the side that is measured."`
	Check   string   `placeholder:"FILE" help:"Run for less than a minute, and exit with 1 if a ratio is below its floor in this JSON file."`
}

// Benchmarks measures the disk of dir, and prints the figures.
type Benchmarks func(ctx context.Context, dir string, stdout, stderr io.Writer) error

type benchCmd struct {
	BenchFlags
	benchmarks Benchmarks
}

// AfterApply validates the flags. kong calls it while parsing, so its errors are usage errors.
func (c *benchCmd) AfterApply(ctx context.Context) (err error) {
	c.benchmarks, err = extrasOf(ctx).Bench(c.BenchFlags)
	return err
}

// Run measures outlog, and plain SQLite and JetStream for comparison.
func (c *benchCmd) Run(ctx context.Context, out output) (err error) {
	dir, isTemporary, err := createEmptyDir("bench", c.Dir)
	if err != nil {
		return err
	}
	if isTemporary {
		defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	}

	if c.Profile != "" {
		f, err := os.Create(c.Profile)
		if err != nil {
			return err
		}
		defer func() { err = errors.Join(err, f.Close()) }()
		if err := pprof.StartCPUProfile(f); err != nil {
			return err
		}
		defer pprof.StopCPUProfile()
	}

	return c.benchmarks(ctx, dir, out.Out, out.Err)
}
