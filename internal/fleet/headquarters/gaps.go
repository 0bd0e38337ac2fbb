package headquarters

import (
	"context"
	"fmt"
	"slices"
	"time"

	"outlog/store"
)

// Headquarters knows that it lacks events of a site in three cases:
//
//   - The node pruned them before it sent them again to a headquarters that was restored.
//   - The node reported them, and then continued on an older backup that lacks them.
//   - The node reported them, and then another log took its place: its directory was lost or
//     its box replaced.
//
// In the last two cases the events may still come, because `outlog run` imports the rows that
// are left in the application's table. So each report names the oldest and the newest unsent
// event, and the gap is closed when both have arrived from any log of the site. Until then all
// events between them count as missing.

// findGaps sets MissingEvents in each of the site's logs. It then drops the logs that a failed
// start has left, which have neither events nor a gap nor a running node.
func (s *Site) findGaps(ctx context.Context, q store.Querier, now time.Time) error {
	var shown []Log
	for i := range s.Logs {
		l, last := &s.Logs[i], &s.Logs[len(s.Logs)-1]
		if l.firstSeq > 1 { // else they were pruned before the node became a site
			l.MissingEvents = l.MissingThrough - l.MissingAfter
		}
		if l.lost > 0 {
			arrived, err := hasArrived(ctx, q, s.Name, l.lostIDs)
			if err != nil {
				return err
			}
			if !arrived {
				l.MissingEvents += l.lost
			}
		}
		abandoned := l != last && !together(l, last, now)
		if abandoned && l.LagEvents > 0 {
			arrived, err := s.backlogArrived(ctx, q, l)
			if err != nil {
				return err
			}
			if !arrived {
				l.MissingEvents += l.LagEvents
			}
		}
		if !abandoned || !l.empty || l.MissingEvents > 0 {
			shown = append(shown, *l)
		}
	}
	s.Logs = append(s.Logs[:0], shown...)
	return nil
}

// backlogArrived reports whether the events that a log's node had not sent came from another log.
func (s *Site) backlogArrived(ctx context.Context, q store.Querier, l *Log) (bool, error) {
	if l.RefusedID != "" {
		if arrived, err := hasArrived(ctx, q, s.Name, l.RefusedID); !arrived {
			return false, err
		}
	}
	if l.unsent != "" {
		return hasArrived(ctx, q, s.Name, l.unsent)
	}
	// An older site names no event, so only a copy of the same log can be compared, by position.
	return slices.ContainsFunc(s.Logs, func(o Log) bool { return o.LogID == l.LogID && o.Position >= l.head }), nil
}

// Dismiss accepts the loss of the events that a site is known to miss, and returns their number.
// It also clears the warning about renamed events. A later loss is reported again.
//
// Errors: ErrUnknown, ErrOld.
func Dismiss(ctx context.Context, db *store.DB, site string) (events int64, err error) {
	err = change(ctx, db, func(tx *store.Tx) error {
		sites, err := Sites(ctx, tx, site, tx.Now())
		if err != nil {
			return err
		}
		if site == "" || len(sites) == 0 {
			return fmt.Errorf("%w: %s", ErrUnknown, site)
		}
		events = sites[0].MissingEvents
		for _, l := range sites[0].Logs {
			if _, err := tx.ExecContext(ctx, `UPDATE fleet_logs SET dismissed = ?, renamed_at = 0 WHERE number = ?`, l.MissingEvents, l.number); err != nil {
				return err
			}
		}
		return nil
	})
	return events, err
}
