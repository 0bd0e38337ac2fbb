package bench

import (
	"context"
	"errors"
	"os"

	"outlog/node"
)

// benchParts measures the processor time for an order, from its commit to both effects. It
// compares that with the sum of the same steps without outlog: one commit, one publish and two
// inserts.
func (b *Bench) parts(ctx context.Context) error {
	n := b.size.log
	dir, rows, err := b.publishedLog(ctx, n)
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	msgs, config, err := published(ctx, dir, min(inFlight, n))
	if err != nil {
		return err
	}

	outlog := side{"outlog", "orders/s", func(ctx context.Context, dir string) (s sample, err error) {
		nd, err := openShop(ctx, dir, node.Options{})
		if err != nil {
			return s, err
		}
		err = running(ctx, nd, func(ctx context.Context) error {
			s, err = timed(func() (int, error) {
				err := each(crowd, n, func(i int) error {
					_, err := place(ctx, nd, i)
					return err
				})
				return n, errors.Join(err, applied(ctx, nd, int64(n)))
			})
			return err
		})
		return s, err
	}}

	commit := side{"group commit by hand", "orders/s", func(_ context.Context, dir string) (sample, error) {
		return groupCommit(dir, n)
	}}
	publish := rawPublish(msgs, config, n)
	inserts := side{"bare inserts", "events/s", func(_ context.Context, to string) (sample, error) {
		return insertAll(to, rows)
	}}

	all, err := b.compare(ctx, b.size.rounds, outlog, commit, publish, inserts)
	if err != nil {
		return err
	}

	var ratios []float64
	for i, whole := range all[outlog.name] {
		byHand := all[commit.name][i].cpu + all[publish.name][i].cpu + 2*all[inserts.name][i].cpu
		ratios = append(ratios, float64(whole.cpu)/float64(byHand))
	}
	b.found("parts",
		all.cpu(outlog, "per order"),
		all.cpu(commit, "per commit by hand"),
		all.cpu(publish, "per raw publish"),
		all.cpu(inserts, "per effect by hand"),
		figure("outlog / the sum by hand", ratio, ratios).atMost(1.3),
	)
	return nil
}
