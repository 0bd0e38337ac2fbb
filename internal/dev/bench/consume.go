package bench

import (
	"context"
	"errors"
	"os"
	"slices"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"outlog/node"
	"outlog/outbox"
)

// benchConsume measures how fast a consumer applies a published log.
func (b *Bench) benchConsume(ctx context.Context) error {
	n := b.size.backlogEvents
	dir, rows, err := b.newPublishedLog(ctx, n)
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)

	outlog := variant{"outlog", "events/s", func(ctx context.Context, runDir string) (sample, error) {
		return timeApply(ctx, dir, runDir, n)
	}}
	inserts := variant{"bare inserts", "events/s", func(_ context.Context, runDir string) (sample, error) {
		return timeBareInserts(runDir, rows)
	}}
	fetch := variant{"bare Fetch and Ack", "events/s", func(ctx context.Context, runDir string) (sample, error) {
		if err := copyLog(dir, runDir); err != nil {
			return sample{}, err
		}
		j, err := openBareJetStream(streamDir(runDir))
		if err != nil {
			return sample{}, err
		}
		defer j.close()
		return timed(func() (int, error) { return n, j.fetchAll(ctx, n, func(jetstream.Msg) {}) })
	}}

	results, err := b.compare(ctx, b.size.rounds, outlog, inserts, fetch)
	if err != nil {
		return err
	}
	b.addFigures("consume",
		results.rates(outlog).atLeast(40_000),
		results.rates(inserts),
		results.rates(fetch),
		results.cpu(outlog, "per event"),
		results.ratio(outlog, inserts).atLeast(0.7),
		results.ratio(outlog, fetch),
	)
	return nil
}

// newPublishedLog creates a data directory with n published events, and also returns the events.
func (b *Bench) newPublishedLog(ctx context.Context, n int) (dir string, rows []outbox.Record, err error) {
	logDir, err := b.newLog(ctx, n)
	if err != nil {
		return "", nil, err
	}
	defer os.RemoveAll(logDir)

	if dir, err = os.MkdirTemp(b.opts.Dir, "published-"); err != nil {
		return "", nil, err
	}
	if _, err := timeRelay(ctx, logDir, dir, n); err != nil {
		return "", nil, errors.Join(err, os.RemoveAll(dir))
	}
	if rows, err = readLog(ctx, dir); err != nil {
		return "", nil, errors.Join(err, os.RemoveAll(dir))
	}
	return dir, rows, nil
}

// timeApply copies the data directory source to runDir, and times one consumer that applies the
// log's n events there.
func timeApply(ctx context.Context, source, runDir string, n int) (s sample, err error) {
	if err := copyLog(source, runDir); err != nil {
		return s, err
	}
	nd, err := openNode(ctx, runDir, node.Options{})
	if err != nil {
		return s, err
	}
	if err := nd.Handle(consumerOptions(reserveConsumer, reserve)); err != nil {
		return s, errors.Join(err, nd.Close())
	}

	err = withRunningNode(ctx, nd, func(ctx context.Context) error {
		s, err = timed(func() (int, error) { return n, nd.WaitApplied(ctx, reserveConsumer, int64(n)) })
		return err
	})
	return s, err
}

// readLog returns the whole log of a directory.
func readLog(ctx context.Context, dir string) ([]outbox.Record, error) {
	nd, err := openNode(ctx, dir, node.Options{})
	if err != nil {
		return nil, err
	}
	rows, err := nd.Log().Read(ctx, 0, outbox.Page{})
	return rows, errors.Join(err, nd.Close())
}

// timeBareInserts times a consumer's inserts without outlog: an inbox row and an effect for each
// event. Like a consumer, it commits 256 events at a time, without an fsync.
func timeBareInserts(dir string, rows []outbox.Record) (s sample, err error) {
	const perCommit = 256
	db, err := openBareDB(dir, "NORMAL")
	if err != nil {
		return s, err
	}

	s, err = timed(func() (int, error) {
		for batch := range slices.Chunk(rows, perCommit) {
			err := db.transaction(func() error {
				now := time.Now().UnixMicro()
				for i := range batch {
					r := &batch[i]
					if _, err := db.exec(insertInbox, reserveConsumer, r.EventID, r.Position, now); err != nil {
						return err
					}
					if _, err := db.exec(insertReserved, r.EventID, r.AggregateID, 1); err != nil {
						return err
					}
				}
				return nil
			})
			if err != nil {
				return 0, err
			}
		}
		return len(rows), nil
	})
	return s, errors.Join(err, db.close())
}

const insertInbox = `
	INSERT INTO outlog_inbox (consumer, event_id, position, applied_at)
	VALUES (?, ?, ?, ?)
	ON CONFLICT DO NOTHING`
