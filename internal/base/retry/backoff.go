package retry

import (
	"context"
	"math/rand/v2"
	"time"
)

// FullJitter returns the delay after the nth failure of a shared resource, counted from 1. The
// delay is random, between zero and a bound that doubles from minDelay up to maxDelay.
func FullJitter(minDelay, maxDelay time.Duration, n int) time.Duration {
	return time.Duration(rand.Int64N(int64(exponentialDelay(minDelay, maxDelay, n)) + 1))
}

// Backoff returns the delay after the nth failed attempt, counted from 1. The delay doubles from
// minDelay up to maxDelay. Up to 20% is subtracted at random, so that events that failed together
// are not retried together.
func Backoff(minDelay, maxDelay time.Duration, n int) time.Duration {
	bound := exponentialDelay(minDelay, maxDelay, n)
	return bound - time.Duration(rand.Int64N(int64(bound)/5+1))
}

// exponentialDelay returns minDelay * 2^(n-1), capped at maxDelay. It cannot overflow.
func exponentialDelay(minDelay, maxDelay time.Duration, n int) time.Duration {
	if doublings := n - 1; doublings < 63 && minDelay <= maxDelay>>doublings {
		return minDelay << doublings
	}
	return maxDelay
}

// Sleep waits for d or until ctx ends. It returns false if ctx has ended.
func Sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
	return ctx.Err() == nil
}
