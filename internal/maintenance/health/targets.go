package health

import (
	"fmt"
	"time"

	"outlog/internal/base/human"
	"outlog/internal/maintenance/health/rules"
)

// ruleFacts returns the input for the rules about a target or consumer.
func (c *ConsumerFacts) flow(head int64, now time.Time) rules.Facts {
	w := c.Waits
	f := rules.Facts{
		Done:       c.done,
		Fresh:      int64(len(w.Recent)),
		Stuck:      w.Stuck,
		Failing:    c.Failing,
		FailingFor: failingFor(c.Backlog, now),
		Lasting:    w.Lasting,
		Aside:      c.Dead,
		Retrying:   w.Delay.Redriven,
		Age:        c.sinceResume(w.Delay.Age, now),
		Floor:      w.Delay.Floor,
		Unread:     w.Delay.Unread,
		Head:       head,
		Grace:      c.Interval,
		MaxDelay:   c.MaxDelay,
		Paused:     c.Paused,
		Removed:    c.Live == nil,
		Patient:    c.Patient,
	}
	if c.isLateForItsTurn(now) {
		f.Late = w.Unread
	}

	if c.Live != nil {
		c.addLiveFacts(&f)
	}
	return f
}

// addLiveFacts adds the facts that only the running consumer knows.
func (c *ConsumerFacts) addLiveFacts(facts *rules.Facts) {
	live := c.Live

	// Successes are stored with a delay, and with a precision of microseconds.
	hasUnsavedSuccess := live.LastSuccessAt.Truncate(time.Microsecond).After(timeOrZero(c.LastSuccess))
	if hasUnsavedSuccess {
		facts.Done++
	}

	// An overdue retry counts as waiting if nothing explains why it has not begun.
	waitingSince := c.Waits.Untried
	isBackingOff := !live.PausedSince.IsZero()
	isIdle := live.Running == 0 && !live.Throttled && !isBackingOff
	if isIdle && !c.Waits.Overdue.IsZero() {
		waitingSince = earlierOf(waitingSince, c.Waits.Overdue)
	}
	if !waitingSince.IsZero() {
		facts.Waiting = max(1, waitingSince.UnixMicro()) // Zero would mean that no event waits.
	}

	facts.Refused = (live.Down || c.Waits.WasDown) && c.Failing > 0
	facts.Failed = c.lastFailure() != "" || live.Overdue

	// Unless attempts fail, waiting for a rate limit or for a running attempt is no stall.
	if !facts.Failed {
		batchInterval := c.Interval * time.Duration(c.Batch)
		facts.Grace = max(facts.Grace, batchInterval, c.Waits.Progress.SendInterval, live.HandlingFor)
	}
}

// isFirstAttemptLate reports whether an event has waited longer than MaxDelay for its first attempt.
func (c *ConsumerFacts) isLateForItsTurn(now time.Time) bool {
	since := c.Waits.Delay.UnreadSince
	return c.MaxDelay > 0 && !since.IsZero() && c.sinceResume(now.Sub(since), now) > c.MaxDelay
}

// waitSinceResume returns the part of a wait that has passed since the last resume. It ignores a
// resume that is dated in the future, because the clock has been set back since.
func (c *ConsumerFacts) sinceResume(wait time.Duration, now time.Time) time.Duration {
	if c.Waits.Resumed.After(now.Add(clockSlack)) {
		return wait
	}
	return min(wait, now.Sub(c.Waits.Resumed))
}

// report adds the facts and the reasons of a target or consumer.
func (c *ConsumerFacts) report(r *Report, f *Facts, s rules.State, writesFail bool) {
	stage := Component(c.Name)
	facts := c.flow(f.Head, f.Now)
	r.Flow(stage, facts)
	isStarting := c.Live != nil && c.Live.ActiveSince.IsZero()
	if isStarting {
		r.Untried(stage)
	}

	r.Add(c.faults(f.Now, writesFail)...)
	if facts.Has(rules.Stalled) {
		since := f.Now
		if t, ran := s.Timers[rules.Key{Stage: stage, Name: rules.Stalled.Name}]; ran {
			since = t.Since
		}
		r.Add(c.stalled(since, f.Now))
	}
	if facts.Has(rules.ShutOut) {
		r.Add(c.shutOut())
	}
	if facts.Has(rules.Late) {
		r.Add(c.late(f.Now))
	}
	if !c.Waits.SilentSince.IsZero() {
		r.Add(c.silent(f.Now))
	}

	backlog := c.Backlog
	if c.Paused {
		r.Add(c.paused(f.Now))
		backlog.Retried = nil // A paused consumer makes no attempts, so failing events are not reported.
	}
	r.Add(setAside(stage, c.Name, backlog, c.Live != nil, f.Now)...)
}

// liveFaults returns the problems that a running consumer reports itself: a handler that hangs, or a
// database that blocks it.
func (c *ConsumerFacts) faults(now time.Time, writesFail bool) []Reason {
	live := c.Live
	if live == nil {
		return nil
	}
	stage := Component(c.Name)

	if live.Overdue {
		kind := HandlerHangs
		if writesFail {
			kind = HoldsWriter
		}
		return []Reason{kind.OfSince(stage, now.Add(-live.HandlingFor), c.hanging(), adviceHanging)}
	}

	// If all writes fail, the database already has a reason for that.
	if !live.TroubleSince.IsZero() && !writesFail {
		detail := fmt.Sprintf("%s has been blocked by the database for %s: %s",
			human.Printable(c.Name), human.Duration(now.Sub(live.TroubleSince)), live.LastError)
		advice := "it resumes by itself when the database accepts writes again"
		return []Reason{ConsumerBlocked.OfSince(stage, live.TroubleSince, detail, advice)}
	}
	return nil
}
