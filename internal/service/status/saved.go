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

// savedReasons returns the health of a log whose node does not run, or cannot be asked. It applies the
// node's saved timers to what the log shows now. owner is nil if no node runs.
func savedReasons(ctx context.Context, db *store.DB, s admin.Status, owner *platform.Owner, config *run.Config) ([]health.Reason, error) {
	q := private.Reader(db)
	saved, _, err := health.ReadSavedState(ctx, q)
	if err != nil {
		return nil, err
	}
	f := health.Facts{Now: db.Now(), Head: s.Head, Stopped: owner == nil, Relay: health.RelayFacts{Relay: s.Relay}}
	f.Database.Damage = damage.ReadMarker(db.Path()).Err()
	if f.Crashes, err = health.CountCrashes(ctx, db, f.Now.Add(-time.Hour), owner != nil); err != nil {
		return nil, err
	}
	if owner != nil {
		waits := time.Duration(s.Relay.LagSeconds * float64(time.Second))
		f.Relay.RelayLag = health.RelayLag{StalledFor: min(waits, f.Now.Sub(owner.StartedAt)), OldestAge: waits}
	}
	for _, stored := range s.Consumers {
		c := health.ConsumerFacts{Consumer: stored}
		if c.Running && owner != nil { // the log shows which attempts are running, but not what holds others back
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
