package health

import (
	"cmp"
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
	live := c.Live
	if live == nil {
		return f
	}
	stored := cmp.Or(c.LastSuccess, &time.Time{})
	if live.LastSuccessAt.Truncate(time.Microsecond).After(*stored) { // it is not stored yet
		f.Done++
	}
	oldest := w.Untried
	idle := live.Running == 0 && !live.Throttled && live.PausedSince.IsZero()
	if idle && !w.Overdue.IsZero() { // a retry is due, and does not begin
		oldest = earlierOf(oldest, w.Overdue)
	}
	if !oldest.IsZero() {
		f.Waiting = max(1, oldest.UnixMicro())
	}
	f.Refused = (live.Down || w.WasDown) && c.Failing > 0
	f.Failed = c.lastFailure() != "" || live.Overdue
	if !f.Failed {
		f.Grace = max(f.Grace, c.Interval*time.Duration(c.Batch), w.Progress.SendInterval, live.HandlingFor)
	}
	return f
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
	stage, facts := Component(c.Name), c.flow(f.Head, f.Now)
	r.Flow(stage, facts)
	if c.Live != nil && c.Live.ActiveSince.IsZero() {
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
	stage, live := Component(c.Name), c.Live
	switch {
	case live == nil:
		return nil
	case live.Overdue && writesFail:
		return []Reason{HoldsWriter.OfSince(stage, now.Add(-live.HandlingFor), c.hanging(), adviceHanging)}
	case live.Overdue:
		return []Reason{HandlerHangs.OfSince(stage, now.Add(-live.HandlingFor), c.hanging(), adviceHanging)}
	case !live.TroubleSince.IsZero() && !writesFail:
		detail := fmt.Sprintf("%s has been blocked by the database for %s: %s", human.Printable(c.Name), human.Duration(now.Sub(live.TroubleSince)), live.LastError)
		return []Reason{ConsumerBlocked.OfSince(stage, live.TroubleSince, detail, "it resumes by itself when the database accepts writes again")}
	}
	return nil
}
