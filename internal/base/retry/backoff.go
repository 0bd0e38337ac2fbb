package retry

import (
	"context"
	"math/rand/v2"
	"time"
)

// Jitter is the delay after the n-th failure of something that all wait for, from 1:
// anything up to a bound that doubles from low to top.
func Jitter(minDelay, maxDelay time.Duration, n int) time.Duration {
	return time.Duration(rand.Int64N(int64(exponentialDelay(minDelay, maxDelay, n)) + 1))
}

// Backoff is the delay after the n-th failed attempt, from 1: a bound that doubles from low
// to top, less up to a fifth, so that events that failed together do not come back together.
func Backoff(minDelay, maxDelay time.Duration, n int) time.Duration {
	bound := exponentialDelay(minDelay, maxDelay, n)
	return bound - time.Duration(rand.Int64N(int64(bound)/5+1))
}

func exponentialDelay(minDelay, maxDelay time.Duration, n int) time.Duration {
	if doublings := n - 1; doublings < 63 && minDelay <= maxDelay>>doublings {
		return minDelay << doublings
	}
	return maxDelay
}

// Pause lasts until d is over, or ctx ends: then it returns false.
func Pause(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
	return ctx.Err() == nil
}
