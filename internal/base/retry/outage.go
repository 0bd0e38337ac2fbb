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
	err      error // of the last failure
	failures int
}

// Fail notes a failure, and reports whether it begins the outage.
func (o *Outage) Fail(err error) (begins bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.failures++
	if o.failures == 1 {
		o.since = time.Now()
	}
	o.err = err
	return o.failures == 1
}

// End notes a success. It reports whether there was an outage, and how long it lasted.
func (o *Outage) End() (after time.Duration, was bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if was = o.failures > 0; was {
		after = time.Since(o.since).Round(time.Millisecond)
	}
	o.since = time.Time{}
	o.err = nil
	o.failures = 0
	return after, was
}

// Last returns when the outage began, and its last error; nil if there is no outage.
func (o *Outage) Last() (since time.Time, err error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.since, o.err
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
func (o *Outage) Delay(low, top time.Duration) time.Duration {
	o.mu.Lock()
	defer o.mu.Unlock()
	return Jitter(low, top, max(o.failures, 1))
}

// Report notes how a try ended, and logs the beginning and the end of an outage. It ignores a
// failure after ctx has ended, because that is the cause.
func (o *Outage) Report(ctx context.Context, log *slog.Logger, err error, fails, works string, attrs ...any) {
	if err != nil {
		if ctx.Err() == nil && o.Fail(err) {
			log.Warn(fails, append(attrs, "error", err)...)
		}
	} else if after, was := o.End(); was {
		log.Info(works, append(attrs, "after", after)...)
	}
}
