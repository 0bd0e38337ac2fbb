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
	return dir, fill(ctx, dir, n)
}

// benchRelay measures how fast the relay publishes a backlog, compared with bare JetStream.
func (b *Bench) relay(ctx context.Context) error {
	n := b.size.log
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
	if _, err := relayAll(ctx, dir, sampleDir, n); err != nil {
		return err
	}
	msgs, config, err := published(ctx, sampleDir, min(inFlight, n))
	if err != nil {
		return err
	}

	outlog := side{"outlog", "events/s", func(ctx context.Context, to string) (sample, error) {
		return relayAll(ctx, dir, to, n)
	}}
	raw := rawPublish(msgs, config, n)

	all, err := b.compare(ctx, b.size.rounds, outlog, raw)
	if err != nil {
		return err
	}
	b.found("relay",
		all.rates(outlog),
		all.rates(raw),
		all.cpu(outlog, "per event"),
		all.cpu(raw, "per raw event"),
		all.ratio(outlog, raw).atLeast(0.8),
	)
	return nil
}

// rawPublishVariant returns a variant that publishes n messages without outlog.
func rawPublish(msgs []*nats.Msg, config jetstream.StreamConfig, n int) side {
	return side{"raw PublishAsync", "events/s", func(ctx context.Context, to string) (sample, error) {
		j, err := openJet(to)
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
func relayAll(ctx context.Context, from, to string, n int) (s sample, err error) {
	if err := copyLog(from, to); err != nil {
		return s, err
	}
	nd, err := openNode(ctx, to, node.Options{})
	if err != nil {
		return s, err
	}

	err = running(ctx, nd, func(ctx context.Context) error {
		if err := nd.Broker().WaitUp(ctx); err != nil {
			return err
		}
		s, err = timed(func() (int, error) {
			return n, until(ctx, func() bool { return nd.Status().Relay.Position >= int64(n) })
		})
		return err
	})
	return s, err
}
