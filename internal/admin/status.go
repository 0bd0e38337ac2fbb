package admin

import (
	"context"
	"database/sql"
	"fmt"
	"time"

	"outlog/internal/base/platform"
	"outlog/internal/engine/parked"
	"outlog/internal/maintenance/delivery"
	"outlog/internal/maintenance/health"
	"outlog/internal/maintenance/retention"
	"outlog/internal/source/capturestate"
	"outlog/internal/source/intake"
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
	Capture []capturestate.Table `json:"capture,omitempty"`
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
			max(pruned_through, coalesce((SELECT max(position) FROM outbox), 0)) FROM outlog_meta`).
		Scan(&s.LogID, &s.PrunedThrough, &s.Head); err != nil {
		return s, err
	}
	if s.Run, err = intake.Exists(ctx, q); err != nil {
		return s, err
	}
	passes, err := retention.CanPrunePastParked(ctx, q)
	if err != nil {
		return s, err
	}
	holders, err := outbox.Holders(ctx, q, s.PrunedThrough, s.Head, now, outbox.Needs{PassParked: passes})
	if err != nil {
		return s, err
	}
	s.PrunableThrough = s.Head
	if len(holders) > 0 {
		s.HeldBy, s.PrunableThrough = &holders[0], max(holders[0].Position, s.PrunedThrough)
	}
	if s.Cursors, err = health.ReadCursors(ctx, q, owned); err != nil {
		return s, err
	}
	if s.Relay.Exists() {
		if err := readBacklog(ctx, q, &s.Relay.Backlog, parked.Relay, s.Relay.Position, now); err != nil {
			return s, err
		}
	}
	if s.Upstream != nil {
		if err := readBacklog(ctx, q, &s.Upstream.Backlog, parked.Upstream, s.Upstream.Position, now); err != nil {
			return s, err
		}
	}
	for i := range s.Consumers {
		if err := readProgress(ctx, q, &s.Consumers[i], now); err != nil {
			return s, fmt.Errorf("consumer %s: %w", s.Consumers[i].Name, err)
		}
	}
	if s.Capture, err = capturestate.List(ctx, q); err != nil {
		return s, err
	}
	s.AppendRate, err = appendRate(ctx, q, now)
	return s, err
}

// AddRecent sets Recent for each target of `outlog run`. ReadStatus leaves it out because of its cost.
func (s *Status) AddRecent(ctx context.Context, q store.Querier) (err error) {
	for i := 0; s.Run && i < len(s.Consumers); i++ {
		c := &s.Consumers[i]
		if c.Recent, err = delivery.CountRecent(ctx, q, c.Name, c.Position); err != nil {
			return err
		}
	}
	return nil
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

// readBacklog completes the backlog of a consumer or relay, whose parked events are counted.
func readBacklog(ctx context.Context, q store.Querier, b *delivery.Backlog, name string, cursor int64, now time.Time) error {
	if err := b.ReadLag(ctx, q, name, cursor, now, true); err != nil {
		return err
	}
	return b.ReadBlockedByDelay(ctx, q, name)
}

// readProgress reads how far the consumer lags, and the ranges that it skipped.
func readProgress(ctx context.Context, q store.Querier, c *health.Consumer, now time.Time) (err error) {
	if err := readBacklog(ctx, q, &c.Backlog, c.Name, c.Position, now); err != nil {
		return err
	}
	c.Skipped, err = store.All(ctx, q, func(rows *sql.Rows, r *health.Range) error { return rows.Scan(&r.After, &r.Through, &r.Type) },
		`SELECT after_position, through_position, type FROM outlog_skips WHERE consumer = ? ORDER BY after_position, type`, c.Name)
	return err
}
