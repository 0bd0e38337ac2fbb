package relay

import (
	"context"
	"time"
)

// waitForWork blocks until a transaction commits, Recheck is called, or it is time to save
// the cursor, poll the parked events or verify the stream.
func (r *Relay) waitForWork(ctx context.Context, commits <-chan struct{}, timer *time.Timer) {
	// Even an idle relay verifies the stream, because it may have been deleted.
	verifyAt := r.verifiedAt.Add(r.idleCheckInterval())

	wait := min(time.Until(verifyAt), time.Until(r.parked.nextPollAt))
	if r.progress.isUnsaved() {
		wait = min(wait, r.progress.timeUntilSave())
	}
	timer.Reset(max(0, wait))

	select {
	case <-ctx.Done():
	case <-commits:
	case <-r.recheck:
		r.inSync = false
		r.parked.pollNow()
	case <-timer.C:
		if !time.Now().Before(verifyAt) {
			r.inSync = false
		}
	}
}

// idleCheckInterval returns the time between an idle relay's checks of the stream.
func (r *Relay) idleCheckInterval() time.Duration {
	switch {
	case r.opts.Upstream:
		return heartbeatPolls * r.opts.Poll
	case r.opts.External:
		return externalSlowdown * idleCheckPolls * r.opts.Poll
	}
	return idleCheckPolls * r.opts.Poll
}
