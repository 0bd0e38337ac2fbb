package bench

import (
	"context"
	"os"

	"outlog/node"
)

// benchBacklog measures how fast a node drains a backlog: from its start until all events are
// published, and both consumers have applied them.
func (b *Bench) benchBacklog(ctx context.Context) error {
	n := b.size.backlogEvents
	dir, err := b.newLog(ctx, n)
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)

	outlog := variant{"drain by relay and two consumers", "events/s", func(ctx context.Context, runDir string) (s sample, err error) {
		if err := copyLog(dir, runDir); err != nil {
			return s, err
		}
		nd, err := openShop(ctx, runDir, node.Options{})
		if err != nil {
			return s, err
		}

		err = withRunningNode(ctx, nd, func(ctx context.Context) error {
			s, err = timed(func() (int, error) {
				if err := awaitApplied(ctx, nd, int64(n)); err != nil {
					return 0, err
				}
				return n, pollUntil(ctx, func() bool { return nd.Status().Relay.Position >= int64(n) })
			})
			return err
		})
		return s, err
	}}

	results, err := b.compare(ctx, b.size.rounds, outlog)
	if err != nil {
		return err
	}
	b.addFigures("backlog",
		results.rates(outlog),
		results.cpu(outlog, "per event"),
	)
	return nil
}
