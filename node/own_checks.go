package node

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"outlog/internal/health"
)

// AddReasons adds a health check of the program's own: Health then includes the reasons
// that f returns. A reason with the Severity "problem" causes an alarm of package manage once it has
// lasted 10 seconds, and an all-clear a minute after f has last returned it. A reason with the Severity
// "warning", or without one, is only shown. Any other Severity counts as "problem".
//
// Component and Symptom identify a problem, so keep them constant, and choose a Component that outlog does
// not use. They default to "program" and "A check of the program fails". Detail defaults to Symptom.
//
// Call AddReasons before Start; otherwise a restart may end an open problem. f runs every 5 seconds and
// for each call of Health, possibly concurrently. If f takes over 5 seconds or panics, that is a problem, and
// the other checks continue. Health waits only for 1 second, and then uses f's last result. Each limit ends f's
// context. AddReasons is safe for concurrent use.
func (n *Node) AddReasons(f func(ctx context.Context) []Reason) { n.ownChecks.add(f) }

// ownChecks are the health checks of the program. Each runs in its own goroutine, so that a slow one delays
// no other.
type ownChecks struct {
	mu     sync.Mutex
	checks []*ownCheck
}

func (o *ownChecks) add(f func(context.Context) []Reason) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.checks = append(o.checks, &ownCheck{call: f})
}

// start begins all checks, and returns a function that waits for their reasons, at most until the timeout.
// A check that misses the timeout of a regular run is a problem.
func (o *ownChecks) start(ctx context.Context, timeout time.Duration, isRegular bool) (wait func() []Reason) {
	o.mu.Lock()
	checks := o.checks
	o.mu.Unlock()

	results := make([][]Reason, len(checks))
	var running sync.WaitGroup
	for i, check := range checks {
		running.Go(func() { results[i] = check.run(ctx, timeout, isRegular) })
	}

	return func() []Reason {
		running.Wait()
		return slices.Concat(results...)
	}
}

// ownCheck is one function of AddReasons.
type ownCheck struct {
	call         func(context.Context) []Reason
	runningCalls atomic.Int32
	lastResult   atomic.Pointer[[]Reason] // nil before the first
}

// maxRunningCalls limits the concurrent calls of one check. A check that hangs would otherwise leak a goroutine
// every five seconds.
const maxRunningCalls = 100

// run calls the check, and returns its reasons, or the reason that it has missed its deadline.
// A run that is not regular has less time, so it prefers the last result to that reason.
func (c *ownCheck) run(ctx context.Context, timeout time.Duration, isRegular bool) []Reason {
	if c.runningCalls.Load() >= maxRunningCalls {
		return []Reason{health.OwnCheckTimedOut()}
	}

	callCtx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	result := make(chan []Reason, 1)
	c.runningCalls.Add(1)
	go func() {
		defer c.runningCalls.Add(-1)
		result <- c.callRecovering(callCtx)
	}()

	var reasons []Reason
	select {
	case reasons = <-result:
	case <-callCtx.Done():
	}

	last := c.lastResult.Load()
	switch {
	case ctx.Err() != nil: // The caller has given up, which is not the check's fault.
		return nil
	case callCtx.Err() != nil && !isRegular && last != nil:
		return *last
	case callCtx.Err() != nil:
		reasons = []Reason{health.OwnCheckTimedOut()}
	}

	c.lastResult.Store(&reasons)
	return reasons
}

// callRecovering reports a panic of the check as a problem, because the check must not stop the deliveries.
func (c *ownCheck) callRecovering(ctx context.Context) (reasons []Reason) {
	defer func() {
		if recovered := recover(); recovered != nil {
			reasons = []Reason{health.OwnCheckPanicked(recovered)}
		}
	}()
	return c.call(ctx)
}
