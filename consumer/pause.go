package consumer

import (
	"errors"
	"log/slog"
	"sync"
	"time"

	"outlog/internal/base/retry"
	"outlog/outbox"
)

// A consumer backs off as a whole when its failures are not the fault of single events:
//
//	cause                                           gap between probes
//	a handler returned Outage                       100 ms, growing to 30 s
//	a full round of calls returned Throttled        1 s, growing to 10 s
//	a storm: 20 aggregates failed in a row          50 ms, growing to 5 s; 250 ms at most while events are untried
//
// It then makes one call at a time, a probe (probe.go). A success ends the back-off, and so
// does having nothing left to do.
//
// During a storm plain errors count no attempt. The exception is an event that fails again
// although another call has succeeded since its last failure: the receiver works, so that
// failure is the event's own. It counts, and it never starts a back-off.

// stormAfter is how many aggregates must fail in a row, with no success between them.
const stormAfter = 20

// pace is the gap between probes: a share of the time that has passed, within bounds.
type pace struct{ share, least, most time.Duration }

var (
	outagePace    = pace{2, 100 * time.Millisecond, 30 * time.Second}
	throttledPace = pace{2, time.Second, 10 * time.Second}
	stormPace     = pace{100, 50 * time.Millisecond, 5 * time.Second}
)

// untriedGap bounds the gap in a storm while probes find untried events, which may be good ones.
const untriedGap = 250 * time.Millisecond

func (p pace) gap(passed time.Duration) time.Duration {
	return min(max(passed/p.share, p.least), p.most)
}

// pauser decides when a consumer backs off. It is safe for concurrent use.
type pauser struct {
	log    *slog.Logger
	round  int          // how many throttled calls in a row start a back-off
	never  bool         // there is no back-off; a storm still excuses failures
	outage retry.Outage // the back-off, for Status

	mu        sync.Mutex
	pace      pace      // zero unless the consumer backs off
	began     time.Time // when the back-off began
	until     time.Time // of the next probe
	newest    bool      // the next probe takes an untried event
	storm     bool      // no call has succeeded since a storm began
	throttled int       // calls in a row
	failed    map[outbox.Aggregate]struct{}
	provenAt  time.Time // when the last successful call began, by the store's clock
}

// left returns how long the next call has to wait.
func (p *pauser) left() time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	return time.Until(p.until)
}

// probing reports whether the consumer backs off, and whether its next probe should take an
// untried event.
func (p *pauser) probing() (on, newest bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.pace != pace{}, p.newest
}

// on reports whether the consumer backs off.
func (p *pauser) on() bool {
	on, _ := p.probing()
	return on
}

// nextProbe returns when the next probe is due, or the zero time without a back-off, and
// whether throttled calls caused the back-off.
func (p *pauser) nextProbe() (at time.Time, throttled bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.until, p.pace == throttledPace
}

// probed schedules the probe after the one that has just begun. retried says that this one
// took an event that was due for a retry.
func (p *pauser) probed(retried bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.pace == (pace{}) {
		return
	}
	gap := p.pace.gap(time.Since(p.began))
	if p.pace == stormPace && !(retried && p.newest) {
		gap = min(gap, untriedGap)
	}
	p.newest, p.until = retried || !p.newest, time.Now().Add(gap)
}

// begin starts a back-off, or changes the pace of the current one.
func (p *pauser) begin(reason string, at pace) {
	if p.pace == at || p.never {
		return
	}
	if p.pace == (pace{}) {
		p.began, p.newest = time.Now(), true
	}
	p.pace, p.until = at, time.Now().Add(at.gap(time.Since(p.began)))
	if p.outage.Fail(errors.New(reason)) {
		p.log.Warn("consumer is backing off", "reason", reason, "first_pause", at.least)
	}
}

// weigh decides whether a failure is the event's own, and whether it is excused. failedAt is
// when the event failed before, or the zero time.
func (p *pauser) weigh(f *failure, failedAt time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	f.own = !failedAt.IsZero() && p.provenAt.After(failedAt)
	f.excused = f.kind == kindFailed && p.storm && !f.own
}

// failure notes a call that did not succeed, and starts a back-off if that is due.
func (p *pauser) failure(f *failure) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if f.kind == kindThrottled {
		p.throttled++
	} else {
		p.throttled = 0
	}
	switch {
	case f.kind == kindTrouble, f.kind == kindOutage && !f.own:
		p.begin("outage: "+retry.FirstLine(f.text), outagePace)
	case f.kind == kindThrottled:
		if p.throttled >= p.round || p.pace != (pace{}) {
			p.begin("the receiver asks for delays: "+retry.FirstLine(f.text), throttledPace)
		}
	case f.own || f.kind != kindFailed && f.kind != kindRetryAfter: // it says nothing about other events
		p.probeAgain(f.began)
	default:
		p.eventFailed(f)
	}
}

// skipped notes a call that began at the given time and has sent nothing.
func (p *pauser) skipped(began time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.probeAgain(began)
}

// probeAgain allows the next probe at once, if a call that proved nothing was a probe.
func (p *pauser) probeAgain(began time.Time) {
	if p.pace != (pace{}) && !began.Before(p.began) {
		p.until = time.Now()
	}
}

// eventFailed notes a plain failure. It shows that the receiver is reachable, but may be part
// of a storm.
func (p *pauser) eventFailed(f *failure) {
	if p.failed == nil {
		p.failed = map[outbox.Aggregate]struct{}{}
	}
	if !p.storm {
		p.failed[f.event.Aggregate()] = struct{}{}
		p.storm = len(p.failed) >= stormAfter
	}
	switch {
	case p.pace != pace{} && f.began.Before(p.began): // older news than the back-off
	case p.storm:
		p.begin("events of many aggregates fail in a row", stormPace)
	default:
		p.end()
	}
}

// success notes a call that began at the given time and succeeded, and reports whether that
// ends a back-off. A call that began before an outage or throttling did says nothing about it.
// provenAt is the same time by the store's clock.
func (p *pauser) success(began, provenAt time.Time) (recovered bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.pace != (pace{}) && p.pace != stormPace && began.Before(p.began) {
		return false
	}
	recovered = p.storm || p.pace != pace{}
	clear(p.failed)
	p.storm, p.throttled, p.provenAt = false, 0, provenAt
	p.end()
	return recovered
}

// idle ends the back-off when nothing is left that could succeed, because the events that
// failed are dead. It reports whether it did.
func (p *pauser) idle() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.pace == (pace{}) || time.Until(p.until) > 0 {
		return false
	}
	p.storm = false
	clear(p.failed)
	p.end()
	return true
}

// release ends the back-off at an operator's request. A storm lasts until a call succeeds,
// so asking too early costs no attempts.
func (p *pauser) release() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.throttled = 0
	p.end()
}

func (p *pauser) end() {
	if p.pace == (pace{}) {
		return
	}
	p.pace, p.until = pace{}, time.Time{}
	after, _ := p.outage.End()
	p.log.Info("consumer resumed", "paused_for", after)
}
