package deliver

import (
	"context"
	"errors"
	"fmt"
	"time"

	"outlog/internal/base/datadir"
	"outlog/internal/base/logrow"
	"outlog/internal/base/typepattern"
	"outlog/internal/deliver/targetfile"
	"outlog/internal/engine/deploy"
	"outlog/outbox"
	"outlog/store"
)

// While deployments overlap, the previous outlog handles the new application's events with its old settings. A new
// target or type catches up from Spec.WantedSince, as a part of the release.

// FirstWanted returns the earliest time in WantedSince, or zero.
func (s Spec) FirstWanted() (first time.Time) {
	for _, since := range s.WantedSince {
		if first.IsZero() || since.Before(first) {
			first = since
		}
	}
	return first
}

// readWantedAfter converts WantedSince to routes and positions.
func (s Spec) readWantedAfter(ctx context.Context, q store.Querier) (positions map[string]int64, err error) {
	for pattern, since := range s.WantedSince {
		if positions == nil {
			positions = map[string]int64{}
		}
		if positions[typepattern.Glob(pattern)], err = positionBefore(ctx, q, since); err != nil {
			return nil, err
		}
	}
	return positions, nil
}

// positionBefore returns the position after which a target must start to get all events since a time. It is never
// below the last pruned position.
func positionBefore(ctx context.Context, q store.Querier, at time.Time) (position int64, err error) {
	const query = `
		SELECT max(` + logrow.PrunedThroughSQL + `,
			coalesce((SELECT position FROM outbox WHERE created_at < ? ORDER BY position DESC LIMIT 1), 0))`

	if err := q.QueryRowContext(ctx, query, at.UnixMicro()).Scan(&position); err != nil {
		return 0, fmt.Errorf("find the events of the deployment overlap: %w", err)
	}
	return position, nil
}

// endOvertakingLeases ends a target's leases on the events that follow one with which it catches up, so that they
// are delivered again after that one. The target must not be open yet.
func (s *Set) endOvertakingLeases(ctx context.Context, change *deploy.Change, name, storedName string) error {
	path := targetfile.Path(s.dir, datadir.Leases, storedName)
	leases, err := targetfile.ReadLeases(path, nil /* visit */)
	if err != nil {
		return err
	}

	var eventIDs []string
	for _, lease := range leases {
		event, err := outbox.GetFrom(ctx, s.reader, lease.EventID)
		if errors.Is(err, outbox.ErrNotFound) {
			continue
		}
		if err != nil {
			return err
		}
		if change.FollowsCatchUp(name, event.Position) {
			eventIDs = append(eventIDs, lease.EventID)
		}
	}
	return targetfile.EndLeases(path, eventIDs)
}
