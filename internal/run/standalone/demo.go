package standalone

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"

	"outlog/internal/cli"
	"outlog/internal/dev/chaos"
)

type demoCmd struct {
	cli.JSONFlag
	Dir    string `env:"-" placeholder:"DIR" help:"New or empty directory to use and keep. By default a temporary one is used, and removed unless a guarantee was broken."`
	Orders int    `default:"2000" placeholder:"N" help:"Orders to place (${default})."`
	Kills  int    `default:"3" placeholder:"N" help:"How often to kill the service under load (${default})."`
	Seed   uint64 `default:"0" placeholder:"N" help:"Seed for the orders and the times of the kills. 0 picks a random seed."`
}

// Validate refuses numbers with which the demo cannot run.
func (c *demoCmd) Validate() error {
	switch {
	case c.Orders < 1 || c.Orders > 10_000_000:
		return errors.New("--orders must be 1 to 10000000")
	case c.Kills < 0 || c.Kills >= c.Orders:
		return errors.New("--kills must be at least 0, and less than --orders")
	}
	return nil
}

// Run places orders with a service that it kills repeatedly, and then checks every guarantee
// from outside the service.
func (c *demoCmd) Run(ctx context.Context, out cli.Output) error {
	c.Seed = cmp.Or(c.Seed, rand.Uint64())
	demo := chaosRun{
		JSONFlag:   c.JSONFlag,
		name:       "demo",
		reproFlags: fmt.Sprintf("--seed %d", c.Seed),
		dir:        c.Dir,
		test: func(ctx context.Context, dir string, bar io.Writer) (chaosResult, error) {
			return chaos.Demo{Orders: c.Orders, Kills: c.Kills, Seed: c.Seed}.Run(ctx, dir, bar)
		},
	}
	return demo.runAndReport(ctx, out)
}
