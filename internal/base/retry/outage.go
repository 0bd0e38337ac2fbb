package retry

import (
	"context"
	"log/slog"
	"sync"
	"time"
)

// Outage is a series of failures that no success has ended. The zero value is none. It is safe
// for concurrent use, so a status can be read from it beside the loop that tries again.
type Outage struct {
	mu       sync.Mutex
	since    time.Time
	lastErr  error // of the last failure
	failures int
}

// Fail notes a failure, and reports whether it begins the outage.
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

// End notes a success. It reports whether there was an outage, and how long it lasted.
func (o *Outage) End() (duration time.Duration, wasActive bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if wasActive = o.failures > 0; wasActive {
		duration = time.Since(o.since).Round(time.Millisecond)
	}
	o.since = time.Time{}
	o.lastErr = nil
	o.failures = 0
	return duration, wasActive
}

// Last returns when the outage began, and its last error; nil if there is no outage.
func (o *Outage) Last() (since time.Time, err error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.since, o.lastErr
}

// Status is Last for a status: the reason is "" if there is no outage.
func (o *Outage) Status() (since time.Time, reason string) {
	since, err := o.Last()
	if err != nil {
		reason = err.Error()
	}
	return since, reason
}

// Lasts reports whether there is an outage.
func (o *Outage) Lasts() bool {
	_, err := o.Last()
	return err != nil
}

// Delay returns the Jitter for the failures so far.
func (o *Outage) Delay(minDelay, maxDelay time.Duration) time.Duration {
	o.mu.Lock()
	defer o.mu.Unlock()
	return Jitter(minDelay, maxDelay, max(o.failures, 1))
}

// Report notes how a try ended, and logs the beginning and the end of an outage. It ignores a
// failure after ctx has ended, because that is the cause.
func (o *Outage) Report(ctx context.Context, log *slog.Logger, err error, failureMessage, recoveryMessage string, attrs ...any) {
	if err != nil {
		if ctx.Err() == nil && o.Fail(err) {
			log.Warn(failureMessage, append(attrs, "error", err)...)
		}
	} else if after, was := o.End(); was {
		log.Info(recoveryMessage, append(attrs, "after", after)...)
	}
}
