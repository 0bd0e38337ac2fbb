package bench

import (
	"context"
	"database/sql"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"outlog/internal/admin"
	"outlog/internal/engine/pruning"
	"outlog/internal/maintenance/retention"
	"outlog/node"
	_ "outlog/node/parquet" // One operation archives as Parquet.
	"outlog/outbox"
	"outlog/store"
)

// This file has the operations that a command runs while no service does.

// openDelivered returns a log of n orders, which the consumer crm has sent before its node has stopped.
func (w *workbench) openDelivered(ctx context.Context, n int, newEvent func(string, int) outbox.Event) (*outbox.Engine, error) {
	nd, err := w.start(ctx, node.Options{}, n, newEvent)
	if err != nil {
		return nil, err
	}
	if err := catchUp(ctx, nd, "crm", orderType.Do(doNothing)); err != nil {
		return nil, err
	}
	if err := w.close(); err != nil {
		return nil, err
	}

	db, err := store.Open(ctx, store.Options{Path: nd.Store().Path(), Synchronous: "NORMAL"})
	if err != nil {
		return nil, err
	}
	w.closers = append(w.closers, db.Close)
	log, err := outbox.Open(ctx, db)
	if err != nil {
		return nil, err
	}
	return log.Engine(), nil
}

// plainCosts returns the processor time for each event of copying a log's rows into a table with an index on
// their ids, and of deleting them from there.
func (w *workbench) plainCosts(ctx context.Context, log *outbox.Engine, n int) (copying, deleting float64, err error) {
	db, err := sql.Open("sqlite", filepath.Join(w.dir, "plain.db"))
	if err != nil {
		return 0, 0, err
	}
	defer db.Close()
	db.SetMaxOpenConns(1)

	exec := func(statement string, args ...any) error {
		_, err := db.ExecContext(ctx, statement, args...)
		return err
	}
	const setUp = `ATTACH ? AS log; CREATE TABLE events (position INTEGER PRIMARY KEY, event_id TEXT UNIQUE, payload BLOB)`
	if err := exec(setUp, log.Store().Path()); err != nil {
		return 0, 0, err
	}

	copying, err = processorTimePer(n, func() error { return exec(`INSERT INTO events SELECT position, event_id, payload FROM log.outbox`) })
	if err != nil {
		return 0, 0, err
	}
	deleting, err = processorTimePer(n, func() error { return exec(`DELETE FROM events WHERE position > 0`) })
	return copying, deleting, err
}

// pruneAll prunes all n events of a log. archive may be nil.
func pruneAll(ctx context.Context, log *outbox.Engine, n int, archive *retention.Archive) (retention.Result, error) {
	opts := retention.Options{Rule: retention.Rule{Through: int64(n)}, Needs: pruning.Needs{NoRelay: true}, Archive: archive}
	result, err := retention.Prune(ctx, log.Store(), log, opts)
	if err != nil {
		return result, err
	}
	if result.Events != int64(n) {
		return result, fmt.Errorf("only %d of %d events were pruned", result.Events, n)
	}
	return result, nil
}

func measurePrune(ctx context.Context, w *workbench, n int) (cost, baseline float64, err error) {
	log, err := w.openDelivered(ctx, n, orderEvent)
	if err != nil {
		return 0, 0, err
	}
	if _, baseline, err = w.plainCosts(ctx, log, n); err != nil {
		return 0, 0, err
	}

	cost, err = processorTimePer(n, func() error {
		_, err := pruneAll(ctx, log, n, nil)
		return err
	})
	return cost, baseline, err
}

func measureResend(ctx context.Context, w *workbench, n int) (cost, baseline float64, err error) {
	log, err := w.openDelivered(ctx, n, orderEvent)
	if err != nil {
		return 0, 0, err
	}
	if baseline, _, err = w.plainCosts(ctx, log, n); err != nil {
		return 0, 0, err
	}

	replay := admin.Replay{Consumer: "crm", Since: time.Now().Add(-24 * time.Hour)}
	cost, err = processorTimePer(n, func() error {
		resent, err := replay.Run(ctx, log.Store(), "")
		if err != nil {
			return err
		}
		if resent != n {
			return fmt.Errorf("only %d of %d events were resent", resent, n)
		}
		return nil
	})
	return cost, baseline, err
}

// measureParquet packs the payloads of each 100 events into one, because large values are the costly case.
func measureParquet(ctx context.Context, w *workbench, n int) (cost, baseline float64, err error) {
	const packed = 100
	newEvent := func(id string, seq int) outbox.Event {
		var payload paddedSeq
		for i := range packed {
			payload.Padding += payloadOf(seq*packed + i).Padding
		}
		return orderType.Event(id, payload)
	}

	return compareCosts(func(isBaseline bool) (kilobytes float64, err error) {
		format := retention.Parquet
		if isBaseline {
			format = retention.NDJSON
		}
		log, err := w.openDelivered(ctx, n/packed, newEvent)
		if err != nil {
			return 0, err
		}
		archive, err := retention.OpenArchive(filepath.Dir(log.Store().Path()), log.ID(), format)
		if err != nil {
			return 0, err
		}

		result, err := pruneAll(ctx, log, n/packed, archive)
		if err != nil {
			return 0, err
		}
		for _, path := range result.Files {
			info, err := os.Stat(path)
			if err != nil {
				return 0, err
			}
			kilobytes += float64(info.Size()) / 1000
		}
		return kilobytes / float64(n/packed), nil
	})
}
