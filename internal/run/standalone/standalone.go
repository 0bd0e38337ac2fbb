// Package standalone is the outlog binary: the commands of package cli, together with the example
// shop, its chaos tests and the benchmarks. Only main.go imports it, so that a user's program which
// carries the commands contains none of those.
package standalone

import (
	"context"
	"io"
	"time"

	"outlog/internal/cli"
	"outlog/internal/dev/chaos"
)

// Main runs the command line of the outlog binary, and returns the exit status.
func Main(args []string, stdout, stderr io.Writer) int {
	return cli.Main(Extras{}, args, stdout, stderr)
}

// Extras implements cli.Extras.
type Extras struct{}

// Demo returns the test of `outlog demo`.
func (Extras) Demo(orders, kills int, seed uint64) cli.ChaosTest {
	return func(ctx context.Context, dir string, bar io.Writer) (cli.ChaosResult, error) {
		return chaos.Demo{Orders: orders, Kills: kills, Seed: seed}.Run(ctx, dir, bar)
	}
}

// Torture returns the test of `outlog torture`.
func (Extras) Torture(duration time.Duration, seed uint64) cli.ChaosTest {
	return func(ctx context.Context, dir string, bar io.Writer) (cli.ChaosResult, error) {
		return chaos.Torture{Duration: duration, Seed: seed}.Run(ctx, dir, bar)
	}
}
