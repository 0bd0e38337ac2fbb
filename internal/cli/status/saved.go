package status

import (
	"context"
	"path/filepath"
	"slices"
	"time"

	"outlog/consumer"
	"outlog/internal/admin"
	"outlog/internal/base/damage"
	"outlog/internal/base/platform"
	"outlog/internal/base/private"
	"outlog/internal/cli/sidecar"
	"outlog/internal/engine/deploy"
	"outlog/internal/fleet"
	"outlog/internal/health"
	"outlog/store"
)

// savedReasons evaluates a log's health if its node is not running, or does not respond. It
// combines the health state that the node last saved with the log's current content. owner is nil
// if no node is running.
func savedReasons(
	ctx context.Context, db *store.Engine, status admin.Status, owner *platform.Owner, config *sidecar.Settings,
) ([]health.Reason, error) {
	reader := db.Reader()
	savedState, _, err := health.ReadSavedState(ctx, reader)
	if err != nil {
		return nil, err
	}

	facts := health.Facts{
		Now:     db.Now(),
		Head:    status.Head,
		Stopped: owner == nil,
		Relay:   health.RelayFacts{Relay: status.Relay},
	}
	facts.Disk = readDisk(db, status.IsRunLog)
	facts.Database.WAL.Bytes, _ = db.WALBytes() // It only refines a threshold.
	facts.Database.Damage = damage.ReadMarker(db.Path()).Err()
	if facts.Crashes, err = health.CountCrashes(ctx, db, facts.Now.Add(-time.Hour), owner != nil); err != nil {
		return nil, err
	}
	var replicaLag *platform.ReplicaLag
	if owner != nil {
		replicaLag = owner.ReplicaLag
	}
	if owner != nil && !replicaLag.Holds(status.Relay.Position+1) {
		// The node does not respond, so assume that its relay has been stalled since its oldest
		// waiting event, but not for longer than the node has run.
		lag := time.Duration(status.Relay.LagSeconds * float64(time.Second))
		facts.Relay.RelayLag = health.RelayLag{
			StalledFor: min(lag, facts.Now.Sub(owner.StartedAt)),
			OldestAge:  lag,
		}
	}

	for _, stored := range status.Consumers {
		consumerFacts := health.ConsumerFacts{Consumer: stored}
		if consumerFacts.Running && owner != nil {
			// Approximate the live status. The log shows which attempts are in flight, but not why
			// other events wait.
			consumerFacts.Live = &consumer.Status{Engine: private.ConsumerStatus{ActiveSince: owner.StartedAt}, Running: int(consumerFacts.Executing)}
			consumerFacts.IsLiveAssumed = true
			if target, found := config.Target(consumerFacts.Name); found {
				consumerFacts.Limit = target.HealthLimit()
			}
		}
		if err := consumerFacts.ReadPending(ctx, reader, facts.Now); err != nil {
			return nil, err
		}
		if replicaLag.IsHolding() && stored.HasDoRoutes {
			consumerFacts.AwaitReplica()
		}
		facts.Consumers = append(facts.Consumers, consumerFacts)
	}

	var fleetReasons []health.Reason
	if status.Upstream != nil {
		const anyHeadquarters = ""
		connected, err := fleet.HasConnected(ctx, reader, anyHeadquarters)
		if err != nil {
			return nil, err
		}
		if !connected {
			fleetReasons = append(fleetReasons, fleet.NotConnectedReason("the site's log has the cause"))
		}
	}
	for _, source := range status.Subscriptions {
		fleetReasons = append(fleetReasons, source.Reasons()...)
	}

	timerReasons, err := health.StoredTimerReasons(ctx, db)
	if err != nil {
		return nil, err
	}
	outstanding, err := deploy.Outstanding(ctx, reader)
	if err != nil {
		return nil, err
	}

	var lockouts []health.Reason
	if config != nil {
		lockouts = config.Lockouts()
	}
	replicaReasons := health.ReplicaReasons(replicaLag, time.Now())
	reasons := slices.Concat(replicaReasons, fleetReasons, timerReasons, health.ReleaseReasons(outstanding), lockouts)
	return health.Evaluate(facts, savedState, reasons...), nil
}

// readDisk returns the free space and the size of a log. Each is zero if the system does not report it.
func readDisk(db *store.Engine, isRunLog bool) health.Disk {
	space, _ := platform.SpaceOf(filepath.Dir(db.Path()))
	logBytes, _ := platform.DiskUsage(db.Path())
	return health.Disk{Free: space.Free, Total: space.Total, LeavesHeadroom: isRunLog, LogBytes: logBytes}
}
