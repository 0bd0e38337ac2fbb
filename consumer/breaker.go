package consumer

import (
	"time"

	"outlog/internal/engine/dispatch"
	"outlog/internal/engine/parked"
)

// applyBreaker is the circuit breaker of a consumer's Apply handlers. The dispatcher has its own, for Do
// handlers. While it is tripped, each batch is a probe with a single event.
type applyBreaker struct {
	flow  dispatch.FlowControl
	stats *dispatch.Stats

	// deferredUntil is set when admitBatch has turned a batch away. The loop must then try again, even if
	// no parked event is due, because the failed event may still be in the log only.
	deferredUntil time.Time
}

// restore continues from the statistics of the consumer's previous run.
func (b *applyBreaker) restore() { b.flow.SetLastSuccessStart(b.stats.LastSuccessStart()) }

func (b *applyBreaker) isBetweenProbes() bool { return b.flow.UntilScheduledProbe(time.Now()) > 0 }

// admitBatch reports whether a batch may run now. While the breaker is tripped, a batch must wait
// for the next scheduled probe, regardless of any delay that a handler has passed to Throttled.
func (b *applyBreaker) admitBatch() bool {
	now := time.Now()
	if wait := b.flow.UntilScheduledProbe(now); wait > 0 {
		b.deferredUntil = now.Add(wait) // The loop wakes up then.
		return false
	}

	b.deferredUntil = time.Time{}
	return true
}

// untilProbe returns how long the loop may sleep before the next probe. isWaiting is false if there
// is no probe to wait for.
func (b *applyBreaker) untilProbe() (wait time.Duration, isWaiting bool) {
	if wait := b.flow.UntilScheduledProbe(time.Now()); wait > 0 {
		return wait, true
	}
	if b.deferredUntil.IsZero() {
		return 0, false
	}

	// admitBatch has postponed a batch, whose probe has become due since.
	return time.Until(b.deferredUntil), true
}

// recordBatch passes the successes and the failure of a committed batch to the breaker and the statistics.
func (b *applyBreaker) recordBatch(plan batchPlan, result batchResult, wallTime time.Time) {
	now := time.Now()
	if plan.probe && result.hasTriedAny() && result.markedID == "" { // A marked event is tried by the next batch.
		b.flow.RecordProbe(now, result.triedParked)
	}

	if applied := len(result.appliedDueAt); applied > 0 {
		recovered := b.flow.RecordSuccess(dispatch.Now{Monotonic: now, Wall: wallTime}, result.startedAt)
		b.stats.RecordSuccess(applied, parked.Response{At: wallTime, Duration: now.Sub(result.startedAt)}, recovered)
	}
	if result.failure != nil {
		b.flow.RecordFailure(now, result.failure)
		b.stats.RecordFailure(result.failure, wallTime)
	}
	b.publishState()
}

func (b *applyBreaker) recordIdle() {
	b.flow.RecordIdle(time.Now())
	b.publishState()
}

func (b *applyBreaker) reset() {
	b.flow.Reset()
	b.publishState()
}

// publishState copies the breaker's state to the statistics. For a closed breaker it records the
// zero state, because the throttle's send interval does not apply to batches.
func (b *applyBreaker) publishState() {
	var state dispatch.FlowState
	if b.flow.IsTripped() {
		state = b.flow.State()
	}
	b.stats.RecordFlowState(dispatch.ApplyHandlers, state)
}
