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
func (b *Bench) benchParts(ctx context.Context) error {
	n := b.size.backlogEvents
	dir, rows, err := b.newPublishedLog(ctx, n)
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	msgs, config, err := readPublished(ctx, dir, min(maxPendingPublishes, n))
	if err != nil {
		return err
	}

	outlog := variant{"outlog", "orders/s", func(ctx context.Context, dir string) (s sample, err error) {
		nd, err := openShop(ctx, dir, node.Options{})
		if err != nil {
			return s, err
		}
		err = withRunningNode(ctx, nd, func(ctx context.Context) error {
			s, err = timed(func() (int, error) {
				err := runConcurrently(pipelineCallers, n, func(i int) error {
					_, err := placeOrder(ctx, nd, i)
					return err
				})
				return n, errors.Join(err, awaitApplied(ctx, nd, int64(n)))
			})
			return err
		})
		return s, err
	}}

	commit := variant{"group commit by hand", "orders/s", func(_ context.Context, dir string) (sample, error) {
		return timeGroupCommit(dir, n)
	}}
	publish := rawPublishVariant(msgs, config, n)
	inserts := variant{"bare inserts", "events/s", func(_ context.Context, runDir string) (sample, error) {
		return timeBareInserts(runDir, rows)
	}}

	results, err := b.compare(ctx, b.size.rounds, outlog, commit, publish, inserts)
	if err != nil {
		return err
	}

	var ratios []float64
	for i, whole := range results[outlog.name] {
		byHand := results[commit.name][i].cpu + results[publish.name][i].cpu + 2*results[inserts.name][i].cpu
		ratios = append(ratios, float64(whole.cpu)/float64(byHand))
	}
	b.addFigures("parts",
		results.cpu(outlog, "per order"),
		results.cpu(commit, "per commit by hand"),
		results.cpu(publish, "per raw publish"),
		results.cpu(inserts, "per effect by hand"),
		newFigure("outlog / the sum by hand", ratioUnit, ratios).atMost(1.3),
	)
	return nil
}
