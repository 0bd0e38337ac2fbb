package standalone

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"time"

	"outlog/internal/cli"
	"outlog/internal/dev/chaos"
)

type tortureCmd struct {
	cli.JSONFlag
	Dir  string        `env:"-" placeholder:"DIR" help:"New or empty directory to use and keep. By default a temporary one is used, and removed unless a guarantee was broken."`
	For  time.Duration `default:"60s" placeholder:"DURATION" help:"How long to inject faults (${default})."`
	Seed uint64        `default:"0" placeholder:"N" help:"Seed for the schedule of faults. 0 picks a random seed."`
}

// Validate refuses a duration that is too short to show anything.
func (c *tortureCmd) Validate() error {
	if c.For < time.Second || c.For > 24*time.Hour {
		return errors.New("--for must be 1s to 24h")
	}
	return nil
}

// Run places orders with a service while injecting every kind of fault, and then checks every
// guarantee from outside the service.
func (c *tortureCmd) Run(ctx context.Context, out cli.Output) error {
	c.Seed = cmp.Or(c.Seed, rand.Uint64())
	torture := chaosRun{
		JSONFlag:   c.JSONFlag,
		name:       "torture",
		reproFlags: fmt.Sprintf("--seed %d --for %v", c.Seed, c.For),
		dir:        c.Dir,
		test: func(ctx context.Context, dir string, bar io.Writer) (chaosResult, error) {
			return chaos.Torture{Duration: c.For, Seed: c.Seed}.Run(ctx, dir, bar)
		},
	}
	return torture.runAndReport(ctx, out)
}
