package bench

import (
	"context"
	"os"
	"path/filepath"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outlog/node"
)

// newLog creates a data directory whose log has n events.
func (b *Bench) newLog(ctx context.Context, n int) (dir string, err error) {
	dir = filepath.Join(b.opts.Dir, "log")
	if err := os.RemoveAll(dir); err != nil {
		return "", err
	}
	return dir, fillLog(ctx, dir, n)
}

// benchRelay measures how fast the relay publishes a backlog, compared with bare JetStream.
func (b *Bench) benchRelay(ctx context.Context) error {
	n := b.size.backlogEvents
	dir, err := b.newLog(ctx, n)
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)

	// Run the relay once, so that the bare variant can publish the same kind of messages.
	sampleDir, err := os.MkdirTemp(b.opts.Dir, "sample-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(sampleDir)
	if _, err := timeRelay(ctx, dir, sampleDir, n); err != nil {
		return err
	}
	msgs, config, err := readPublished(ctx, sampleDir, min(maxPendingPublishes, n))
	if err != nil {
		return err
	}

	outlog := variant{"outlog", "events/s", func(ctx context.Context, runDir string) (sample, error) {
		return timeRelay(ctx, dir, runDir, n)
	}}
	raw := rawPublishVariant(msgs, config, n)

	results, err := b.compare(ctx, b.size.rounds, outlog, raw)
	if err != nil {
		return err
	}
	b.addFigures("relay",
		results.rates(outlog),
		results.rates(raw),
		results.cpu(outlog, "per event"),
		results.cpu(raw, "per raw event"),
		results.ratio(outlog, raw).atLeast(0.8),
	)
	return nil
}

// rawPublishVariant returns a variant that publishes n messages without outlog.
func rawPublishVariant(msgs []*nats.Msg, config jetstream.StreamConfig, n int) variant {
	return variant{"raw PublishAsync", "events/s", func(ctx context.Context, runDir string) (sample, error) {
		j, err := openBareJetStream(runDir)
		if err != nil {
			return sample{}, err
		}
		defer j.close()

		if _, err := j.js.CreateStream(ctx, config); err != nil {
			return sample{}, err
		}
		return timed(func() (int, error) { return n, j.publishAll(ctx, msgs, n) })
	}}
}

// timeRelay copies the data directory source to runDir, and times the relay while it publishes
// the log's n events there. The timing begins when the broker is up.
func timeRelay(ctx context.Context, source, runDir string, n int) (s sample, err error) {
	if err := copyLog(source, runDir); err != nil {
		return s, err
	}
	nd, err := openNode(ctx, runDir, node.Options{})
	if err != nil {
		return s, err
	}

	err = withRunningNode(ctx, nd, func(ctx context.Context) error {
		if err := nd.Broker().WaitUp(ctx); err != nil {
			return err
		}
		s, err = timed(func() (int, error) {
			return n, pollUntil(ctx, func() bool { return nd.Status().Relay.Position >= int64(n) })
		})
		return err
	})
	return s, err
}
