package admin

import (
	"context"
	"database/sql"
	"fmt"
	"time"

	"outlog/consumer"
	"outlog/internal/base/platform"
	"outlog/internal/engine/health"
	"outlog/internal/source/captured"
	"outlog/outbox"
	"outlog/store"
)

// Status is how far relay and consumers are in the log.
type Status struct {
	LogID         string `json:"log_id"`
	Head          int64  `json:"head"`           // position of the last event, 0: there was never one
	PrunedThrough int64  `json:"pruned_through"` // events up to here may be gone
	// AppendRate is events per second, of the last minute.
	AppendRate float64 `json:"append_rate"`
	// PrunableThrough is how far the log could be pruned now, and HeldBy the holder of the
	// next event, null if it has none.
	PrunableThrough int64          `json:"prunable_through"`
	HeldBy          *outbox.Holder `json:"held_by"`
	health.Cursors
	// Capture lists the tables that are compared with a copy.
	Capture []captured.Table `json:"capture,omitempty"`
	// Run says that the log belongs to `outlog run`, whose consumers are called targets.
	Run bool `json:"-"`
}

// ReadStatus reads the status in one snapshot. It counts up to 10,000 events after each
// cursor, and extrapolates beyond that.
func ReadStatus(ctx context.Context, db *store.DB) (s Status, err error) {
	_, owned, err := platform.OwnerOf(db.Path())
	if err == nil {
		err = inSnapshot(ctx, db, func(q store.Querier) (err error) {
			s, err = statusFrom(ctx, q, db.Now(), owned)
			return err
		})
	}
	if err != nil {
		return Status{}, fmt.Errorf("read status: %w", err)
	}
	return s, nil
}

func statusFrom(ctx context.Context, q store.Querier, now time.Time, owned bool) (s Status, err error) {
	if err := q.QueryRowContext(ctx, `SELECT log_id, pruned_through,
			max(pruned_through, coalesce((SELECT max(position) FROM outbox), 0)) ,
			EXISTS (SELECT 1 FROM sqlite_schema WHERE name = 'intake_migrations') FROM outlog_meta`).
		Scan(&s.LogID, &s.PrunedThrough, &s.Head, &s.Run); err != nil {
		return s, err
	}
	held, err := outbox.Holders(ctx, q, s.PrunedThrough, s.Head, now, outbox.Needs{})
	if err != nil {
		return s, err
	}
	s.PrunableThrough = s.Head
	if len(held) > 0 {
		s.HeldBy, s.PrunableThrough = &held[0], max(held[0].Position, s.PrunedThrough)
	}
	if s.Cursors, err = health.ReadCursors(ctx, q, owned); err != nil {
		return s, err
	}
	const every = `?2 = ''`
	if s.Relay.Exists() {
		if err := readLag(ctx, q, &s.Relay.Backlog, s.Relay.Position, every, "", now); err != nil {
			return s, err
		}
	}
	if s.Upstream != nil {
		if err := readLag(ctx, q, &s.Upstream.Backlog, s.Upstream.Position, every, "", now); err != nil {
			return s, err
		}
	}
	for i := range s.Consumers {
		if err := readProgress(ctx, q, &s.Consumers[i], now); err != nil {
			return s, fmt.Errorf("consumer %s: %w", s.Consumers[i].Name, err)
		}
	}
	if s.Capture, err = captured.List(ctx, q); err != nil {
		return s, err
	}
	s.AppendRate, err = appendRate(ctx, q, now)
	return s, err
}

// appendRate measures the last minute, or the last 10,000 events if they span less.
// It trusts the times of the events.
func appendRate(ctx context.Context, q store.Querier, now time.Time) (float64, error) {
	const sample = 10_000
	var n, first int64
	err := q.QueryRowContext(ctx, `SELECT count(*), coalesce(min(created_at), 0) FROM (SELECT created_at FROM outbox ORDER BY position DESC LIMIT ?2)
		WHERE created_at > ?1`, now.Add(-time.Minute).UnixMicro(), sample).Scan(&n, &first)
	span := time.Minute
	if n == sample {
		span = max(100*time.Millisecond, now.Sub(time.UnixMicro(first)))
	}
	return float64(n) / span.Seconds(), err
}

// countedRows is how many events after a cursor are counted exactly. The rest is
// extrapolated, so that the cost of a status does not grow with the lag.
const countedRows = 10_000

// pending returns how many events after a cursor meet a condition on their column type and
// ?2.
func pending(ctx context.Context, q store.Querier, cursor int64, condition string, arg any) (int64, error) {
	var rows, n, last, head int64
	err := q.QueryRowContext(ctx, `SELECT count(*), count(*) FILTER (WHERE `+condition+`), coalesce(max(position), 0), coalesce((SELECT max(position) FROM outbox), 0)
		FROM (SELECT position, type FROM outbox WHERE position > ?1 ORDER BY position LIMIT ?3)`, cursor, arg, countedRows).Scan(&rows, &n, &last, &head)
	switch {
	case err != nil || rows < countedRows:
		return n, err
	case n == 0: // too little to extrapolate from
		err := q.QueryRowContext(ctx, `SELECT count(*) FROM outbox WHERE position > ?1 AND (`+condition+`)`, cursor, arg).Scan(&n)
		return n, err
	}
	return n + int64(float64(head-last)*float64(n)/float64(last-cursor)), nil
}

// readProgress reads how far the consumer lags, and the ranges that it skipped.
func readProgress(ctx context.Context, q store.Querier, c *health.Consumer, now time.Time) (err error) {
	takes := consumer.Takes("type", "(SELECT types FROM outlog_consumers WHERE name = ?2)")
	if err := readLag(ctx, q, &c.Backlog, c.Position, takes, c.Name, now); err != nil {
		return err
	}
	c.Skipped, err = store.All(ctx, q, func(rows *sql.Rows, r *health.Range) error { return rows.Scan(&r.After, &r.Through, &r.Type) },
		`SELECT after_position, through_position, type FROM outlog_skips WHERE consumer = ? ORDER BY after_position, type`, c.Name)
	return err
}

// readLag reads how many events after a cursor meet a condition on their column type and ?2,
// and the age of the first of them.
func readLag(ctx context.Context, q store.Querier, b *health.Backlog, cursor int64, condition, arg string, now time.Time) (err error) {
	if b.LagEvents, err = pending(ctx, q, cursor, condition, arg); err != nil {
		return err
	}
	b.Waiting = b.LagEvents + b.Parked - b.Later
	var at int64
	found, err := store.Found(q.QueryRowContext(ctx, `SELECT created_at FROM outbox WHERE position > ?1 AND (`+condition+`) ORDER BY position LIMIT 1`, cursor, arg), &at)
	if found {
		b.LagSeconds = max(0, now.Sub(instant(at)).Seconds()) // the writer's clock may have been ahead
	}
	return err
}
