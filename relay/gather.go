package relay

import (
	"context"
	"time"

	"outlog/internal/base/retry"
)

const (
	// A pause is a multiple of the last window's duration, and so is zero under testing/synctest.
	gatherFactor  = 16
	maxGatherTime = 3 * time.Millisecond

	smallWindowRows  = 32
	maxGatherBackoff = time.Second
)

// gatherer pauses between small windows while the application writes without a break. However few events
// a window has, it costs about as much as a commit, and causes a batch of each consumer.
//
// The first event after a quiet time never waits. Pauses become rare unless the application is mostly still
// writing at their end, because it may be waiting for the effects of its events.
type gatherer struct {
	isWriting func() bool

	hasPaidOff bool // The last window followed a pause that the writers have used.
	backoff    time.Duration
	resumeAt   time.Time
}

// afterWindow pauses if that is likely to pay. isOvertaken says that a commit came during the window.
func (g *gatherer) afterWindow(ctx context.Context, events int, duration time.Duration, isOvertaken bool) {
	isBusy := isOvertaken || g.hasPaidOff
	isSmall := events > 0 && events < smallWindowRows
	g.hasPaidOff = false
	if !isBusy || !isSmall || duration == 0 || time.Now().Before(g.resumeAt) {
		return
	}

	retry.Sleep(ctx, min(gatherFactor*duration, maxGatherTime))
	if g.hasPaidOff = g.isWriting(); g.hasPaidOff {
		g.backoff /= 2
		return
	}
	g.resumeAt = time.Now().Add(g.backoff)
	g.backoff = min(4*g.backoff+maxGatherTime, maxGatherBackoff)
}
