package standalone

import (
	"context"
	"errors"
	"os"
	"runtime/pprof"

	"outlog/internal/cli"
	"outlog/internal/dev/bench"
)

type benchCmd struct {
	cli.JSONFlag
	Dir     string   `env:"-" placeholder:"DIR" help:"New or empty directory on the disk to measure. Without it a temporary one is used, which may not be on a disk."`
	Quick   bool     `help:"Run shorter rounds, which take minutes instead of half an hour."`
	Only    []string `placeholder:"SCENARIO" help:"Only these scenarios, separated by commas."`
	Profile string   `placeholder:"FILE" help:"Write a CPU profile; its samples are labelled with the side that is measured."`
	Check   string   `placeholder:"FILE" help:"Run for less than a minute, and exit with 1 if a ratio is below its floor in this JSON file."`

	floors bench.Floors // nil without --check
}

// AfterApply validates --only, and reads the file of --check. kong calls it while parsing, so its errors are usage errors.
func (c *benchCmd) AfterApply() (err error) {
	if _, err := bench.New(bench.Options{Only: c.Only}); err != nil {
		return err
	}
	if c.Check != "" {
		c.floors, err = bench.ReadFloors(c.Check)
	}
	return err
}

// Run measures outlog, and plain SQLite and JetStream for comparison.
func (c *benchCmd) Run(ctx context.Context, out cli.Output) (err error) {
	dir, isTemporary, err := cli.CreateEmptyDir("bench", c.Dir)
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

	return c.measureAndPrint(ctx, dir, out.Out, out.Err)
}
