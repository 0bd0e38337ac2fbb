package retry

import (
	"context"
	"log/slog"
	"sync"
	"time"
)

// Outage tracks consecutive failures. The zero value means that there is no outage. It is safe for
// concurrent use, so that status requests can read it while the retry loop updates it.
type Outage struct {
	mu       sync.Mutex
	since    time.Time
	lastErr  error
	failures int
}

// Fail records a failure, and reports whether it is the first of an outage.
func (o *Outage) Fail(err error) (isFirst bool) {
	o.mu.Lock()
	defer o.mu.Unlock()

	o.failures++
	if o.failures == 1 {
		o.since = time.Now()
	}
	o.lastErr = err
	return o.failures == 1
}

// End records a success. It reports whether there was an outage, and how long it lasted.
func (o *Outage) End() (duration time.Duration, wasActive bool) {
	o.mu.Lock()
	defer o.mu.Unlock()

	wasActive = o.failures > 0
	if wasActive {
		duration = time.Since(o.since).Round(time.Millisecond)
	}

	o.since = time.Time{}
	o.lastErr = nil
	o.failures = 0
	return duration, wasActive
}

// Last returns when the outage began, and its latest error. The error is nil without an outage.
func (o *Outage) Last() (since time.Time, err error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.since, o.lastErr
}

// Status is like Last, but returns the error as text, or "" if there is no outage.
func (o *Outage) Status() (since time.Time, reason string) {
	since, err := o.Last()
	if err != nil {
		reason = err.Error()
	}
	return since, reason
}

// IsActive reports whether there is an outage.
func (o *Outage) IsActive() bool {
	_, err := o.Last()
	return err != nil
}

// Delay returns the time to wait before the next attempt; see FullJitter.
func (o *Outage) Delay(minDelay, maxDelay time.Duration) time.Duration {
	o.mu.Lock()
	defer o.mu.Unlock()
	return FullJitter(minDelay, maxDelay, max(o.failures, 1))
}

// Report records the result of an attempt, and logs only the start and the end of an outage. It
// ignores a failure after ctx has ended, because a shutdown is not an outage.
func (o *Outage) Report(
	ctx context.Context, log *slog.Logger, err error, failureMessage, recoveryMessage string, attrs ...any,
) {
	if err == nil {
		if duration, wasActive := o.End(); wasActive {
			log.Info(recoveryMessage, append(attrs, "after", duration)...)
		}
		return
	}

	if ctx.Err() != nil {
		return
	}
	if isFirst := o.Fail(err); isFirst {
		log.Warn(failureMessage, append(attrs, "error", err)...)
	}
}
