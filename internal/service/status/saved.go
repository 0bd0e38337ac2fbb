package status

import (
	"context"
	"time"

	"outlog/consumer"
	"outlog/internal/admin"
	"outlog/internal/base/damage"
	"outlog/internal/base/platform"
	"outlog/internal/base/private"
	"outlog/internal/fleet"
	"outlog/internal/maintenance/health"
	"outlog/internal/service/run"
	"outlog/store"
)

// savedReasons evaluates a log's health if its node is not running, or does not respond. It
// combines the health state that the node last saved with the log's current content. owner is nil
// if no node is running.
func savedReasons(ctx context.Context, db *store.DB, s admin.Status, owner *platform.Owner, config *run.Config) ([]health.Reason, error) {
	q := private.Reader(db)
	saved, _, err := health.ReadSavedState(ctx, q)
	if err != nil {
		return nil, err
	}

	f := health.Facts{
		Now:     db.Now(),
		Head:    s.Head,
		Stopped: owner == nil,
		Relay:   health.RelayFacts{Relay: s.Relay},
	}
	f.Database.Damage = damage.ReadMarker(db.Path()).Err()
	if f.Crashes, err = health.CountCrashes(ctx, db, f.Now.Add(-time.Hour), owner != nil); err != nil {
		return nil, err
	}
	if owner != nil {
		waits := time.Duration(s.Relay.LagSeconds * float64(time.Second))
		f.Relay.RelayLag = health.RelayLag{
			StalledFor: min(waits, f.Now.Sub(owner.StartedAt)),
			OldestAge:  waits,
		}
	}

	for _, stored := range s.Consumers {
		c := health.ConsumerFacts{Consumer: stored}
		if c.Running && owner != nil {
			// Approximate the live status. The log shows which attempts are in flight, but not why other events
			// wait.
			c.Live = &consumer.Status{ActiveSince: owner.StartedAt, Running: int(c.Executing)}
			c.Limit = config.Limit(c.Name)
		}
		if err := c.ReadPending(ctx, q, f.Now); err != nil {
			return nil, err
		}
		f.Consumers = append(f.Consumers, c)
	}

	var others []health.Reason
	if s.Upstream != nil {
		connected, err := fleet.HasConnected(ctx, q, "")
		if err != nil {
			return nil, err
		}
		if !connected {
			others = append(others, fleet.NotConnectedReason("the site's log has the cause"))
		}
	}
	return health.Evaluate(f, saved, others...), nil
}
