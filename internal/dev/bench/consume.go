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

// consume measures how fast a consumer applies a published log.
func (b *Bench) consume(ctx context.Context) error {
	n := b.size.log
	dir, rows, err := b.publishedLog(ctx, n)
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)

	outlog := side{"outlog", "events/s", func(ctx context.Context, to string) (sample, error) {
		return applyAll(ctx, dir, to, n)
	}}
	inserts := side{"bare inserts", "events/s", func(_ context.Context, to string) (sample, error) {
		return insertAll(to, rows)
	}}
	fetch := side{"bare Fetch and Ack", "events/s", func(ctx context.Context, to string) (sample, error) {
		if err := copyLog(dir, to); err != nil {
			return sample{}, err
		}
		j, err := openJet(streamDir(to))
		if err != nil {
			return sample{}, err
		}
		defer j.close()
		return timed(func() (int, error) { return n, j.fetchAll(ctx, n, func(jetstream.Msg) {}) })
	}}

	all, err := b.compare(ctx, b.size.rounds, outlog, inserts, fetch)
	if err != nil {
		return err
	}
	b.found("consume",
		all.rates(outlog).atLeast(40_000),
		all.rates(inserts),
		all.rates(fetch),
		all.cpu(outlog, "per event"),
		all.ratio(outlog, inserts).atLeast(0.7),
		all.ratio(outlog, fetch),
	)
	return nil
}

// newPublishedLog creates a data directory with n published events, and also returns the events.
func (b *Bench) publishedLog(ctx context.Context, n int) (dir string, rows []outbox.Record, err error) {
	log, err := b.newLog(ctx, n)
	if err != nil {
		return "", nil, err
	}
	defer os.RemoveAll(log)

	if dir, err = os.MkdirTemp(b.opts.Dir, "published-"); err != nil {
		return "", nil, err
	}
	if _, err := relayAll(ctx, log, dir, n); err != nil {
		return "", nil, errors.Join(err, os.RemoveAll(dir))
	}
	if rows, err = readLog(ctx, dir); err != nil {
		return "", nil, errors.Join(err, os.RemoveAll(dir))
	}
	return dir, rows, nil
}

// timeApply copies the data directory source to runDir, and times one consumer that applies the
// log's n events there.
func applyAll(ctx context.Context, from, to string, n int) (s sample, err error) {
	if err := copyLog(from, to); err != nil {
		return s, err
	}
	nd, err := openNode(ctx, to, node.Options{})
	if err != nil {
		return s, err
	}
	if err := nd.Handle(consumerOf(reserver, reserve)); err != nil {
		return s, errors.Join(err, nd.Close())
	}

	err = running(ctx, nd, func(ctx context.Context) error {
		s, err = timed(func() (int, error) { return n, nd.WaitApplied(ctx, reserver, int64(n)) })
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
func insertAll(dir string, rows []outbox.Record) (s sample, err error) {
	const perCommit = 256
	db, err := openBare(dir, "NORMAL")
	if err != nil {
		return s, err
	}

	s, err = timed(func() (int, error) {
		for batch := range slices.Chunk(rows, perCommit) {
			err := db.transaction(func() error {
				now := time.Now().UnixMicro()
				for i := range batch {
					r := &batch[i]
					if _, err := db.exec(insertInbox, reserver, r.EventID, r.Position, now); err != nil {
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
