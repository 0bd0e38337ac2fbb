package replica

import (
	"context"
	"time"
)

// maintenancePollInterval is how often the Copier is asked whether maintenance is due.
const maintenancePollInterval = 5 * time.Second

// runMaintenance lets the Copier do its maintenance until ctx ends.
func (r *Replica) runMaintenance(ctx context.Context) {
	ticker := time.NewTicker(maintenancePollInterval)
	defer ticker.Stop()

	for ctx.Err() == nil {
		select {
		case <-ticker.C:
		case <-r.maintenanceWake:
		case <-ctx.Done():
			return
		}
		r.maintain(ctx)
	}
}

func (r *Replica) wakeMaintenance() {
	select {
	case r.maintenanceWake <- struct{}{}:
	default:
	}
}

// maintain does the maintenance that is due, and keeps its result for the health checks.
func (r *Replica) maintain(ctx context.Context) {
	r.maintenanceMu.Lock()
	defer r.maintenanceMu.Unlock()

	err := r.opts.Copier.Maintain(ctx)
	if ctx.Err() != nil {
		return
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	if err == nil {
		r.maintenanceErr = nil
		return
	}
	if r.maintenanceErr == nil {
		r.maintenanceFailsSince = time.Now()
		r.opts.Logger.Warn("the replica's maintenance has failed", "error", r.opts.Redact(asText(err).Error()))
	}
	r.maintenanceErr = asText(err)
}

// Finish uploads all files however long that takes, and does the maintenance that is due. It is for a process that
// lives too briefly for Watch. It makes one attempt.
func (r *Replica) Finish(ctx context.Context) error {
	if err := r.syncAll(ctx); err != nil {
		return err
	}
	r.maintain(ctx)
	return nil
}
