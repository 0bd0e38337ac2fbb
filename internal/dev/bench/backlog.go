package bench

import (
	"context"
	"os"

	"outlog/node"
)

// benchBacklog measures how fast a node drains a backlog: from its start until all events are
// published, and both consumers have applied them.
func (b *Bench) backlog(ctx context.Context) error {
	n := b.size.log
	dir, err := b.newLog(ctx, n)
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)

	outlog := side{"drain by relay and two consumers", "events/s", func(ctx context.Context, to string) (s sample, err error) {
		if err := copyLog(dir, to); err != nil {
			return s, err
		}
		nd, err := openShop(ctx, to, node.Options{})
		if err != nil {
			return s, err
		}

		err = running(ctx, nd, func(ctx context.Context) error {
			s, err = timed(func() (int, error) {
				if err := applied(ctx, nd, int64(n)); err != nil {
					return 0, err
				}
				return n, until(ctx, func() bool { return nd.Status().Relay.Position >= int64(n) })
			})
			return err
		})
		return s, err
	}}

	all, err := b.compare(ctx, b.size.rounds, outlog)
	if err != nil {
		return err
	}
	b.found("backlog",
		all.rates(outlog),
		all.cpu(outlog, "per event"),
	)
	return nil
}
